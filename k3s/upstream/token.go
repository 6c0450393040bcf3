package upstream

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"strings"
)

// The users in a secure token.
//
// Source: pkg/daemons/control/deps/deps.go (genUsers). Read for: about v1.34.
//
// Test: TokensContainTheCAHash.
const (
	ServerUser = "server"
	AgentUser  = "node"
)

// SecureToken returns a token with which a joining node checks the cluster's CA before it sends the password. If caHash
// is empty, it returns the password alone, which K3s accepts too.
//
// Source: docs.k3s.io/cli/token#secure, pkg/clientaccess/token.go (parseToken). Read for: undated.
//
// Test: TokensContainTheCAHash, AgentRejectsAnotherCAHash.
func SecureToken(caHash, user, password string) string {
	if caHash == "" || password == "" {
		return password
	}
	return "K10" + caHash + "::" + user + ":" + password
}

// ServerPassword returns the password in the contents of [ServerToken].
//
// Test: TokensContainTheCAHash.
func ServerPassword(token string) string {
	token = strings.TrimSpace(token)
	if _, password, secure := strings.Cut(token, "::"+ServerUser+":"); secure {
		return password
	}
	return token
}

// CAHash returns the hash by which a secure token names the contents of [ServerCA]. For a self-signed CA it is the
// SHA-256 of the file. For a custom CA, whose file holds a chain, it is the SHA-256 of the root certificate's DER.
//
// Source: docs.k3s.io/cli/token#secure, pkg/clientaccess/token.go (hashCA). Read for: undated. v1.36.5 changed the
// validation (k3s#14706), and that change was not read.
//
// Test: TokensContainTheCAHash.
func CAHash(bundle []byte) string {
	if root := rootOfChain(bundle); root != nil {
		bundle = root.Raw
	}
	sum := sha256.Sum256(bundle)
	return hex.EncodeToString(sum[:])
}

// rootOfChain returns the root that a bundle's first certificate chains to, or nil if the rest of the bundle has none.
func rootOfChain(bundle []byte) *x509.Certificate {
	var first *x509.Certificate
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	for block, rest := pem.Decode(bundle); block != nil; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		switch {
		case err != nil:
		case first == nil:
			first = certificate
		case len(certificate.AuthorityKeyId) == 0, bytes.Equal(certificate.AuthorityKeyId, certificate.SubjectKeyId):
			options.Roots.AddCert(certificate)
		default:
			options.Intermediates.AddCert(certificate)
		}
		// K3s verifies at the present time. The hash identifies the cluster, so it must not depend on this node's clock.
		if err == nil && certificate.NotBefore.After(options.CurrentTime) {
			options.CurrentTime = certificate.NotBefore
		}
	}
	if first == nil {
		return nil
	}
	chains, err := first.Verify(options)
	if err != nil {
		return nil
	}
	return chains[0][len(chains[0])-1]
}

// NodePasswordSecret returns the name of the Secret in kube-system that holds the hash of a node's [NodePassword].
//
// Source: pkg/nodepassword/nodepassword.go (getSecretName). Read for: about v1.36.
//
// Test: NodePasswordIsHashedInASecret.
func NodePasswordSecret(node string) string { return node + ".node-password.k3s" }
