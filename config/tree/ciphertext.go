package tree

import "strings"

// IsCiphertext reports whether n is a value that SOPS has encrypted.
func (n *Node) IsCiphertext() bool {
	return n.Is(Scalar) && strings.HasPrefix(strings.TrimSpace(n.Text), "ENC[AES256_GCM,")
}

// RejectCiphertext reports an error for each encrypted value, which would otherwise be used as if it were the secret.
func RejectCiphertext(root *Node, r *Report) {
	for n := range root.All() {
		if n.IsCiphertext() {
			r.Errorf(n.Origin, "", "this value is SOPS ciphertext, which can be decrypted only in its original file. "+
				"Enter the secret itself, for example with `sops edit`")
		}
	}
}
