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

// EncryptedPathsPrefix starts the comment in which a fleet's text lists its paths with encrypted values. So a later
// preview knows what to hide, even if the file is gone. Without the comment, it hides every value.
const EncryptedPathsPrefix = "# Encrypted in the fleet directory: "
