package config

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/durable"
)

// CABundleFile holds the CAs of ca_certs.trusted. Go binaries, including Muster, K3s and containerd, load every file in
// its directory when they first verify a certificate.
const CABundleFile = "/etc/ssl/certs/muster-ca-certs.pem"

// InstallCACerts writes the PEM certificates to [CABundleFile]. If keepExisting is true, the file's existing
// certificates are kept.
func InstallCACerts(certificates []string, keepExisting bool) error {
	return writeCABundle(CABundleFile, certificates, keepExisting)
}

func writeCABundle(path string, certificates []string, keepExisting bool) error {
	existing, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var text strings.Builder
	if keepExisting {
		text.Write(existing)
	}
	for _, c := range certificates {
		if c = strings.TrimSpace(c) + "\n"; !strings.Contains(text.String(), c) {
			text.WriteString(c)
		}
	}
	switch {
	case text.String() == string(existing):
		return nil
	case text.Len() == 0:
		return os.Remove(path)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return durable.WriteFile(path, []byte(text.String()), 0o644)
}

// installCACerts installs the CAs configured so far, because the server of config_url may use a private CA.
func (l *loader) installCACerts(merged *tree.Node, keepExisting bool) {
	if l.src.Trust == nil {
		return
	}
	n := merged.Get("ca_certs").Get("trusted")
	var certificates []string
	for _, item := range itemsOf(n) {
		certificates = append(certificates, item.Text)
	}
	if err := l.src.Trust(certificates, keepExisting); err != nil && len(certificates) > 0 {
		l.Warnf(n.Origin, "ca_certs.trusted", "not in effect yet: %v", err)
	}
}

func itemsOf(n *tree.Node) []*tree.Node {
	switch {
	case n.IsBlank():
		return nil
	case n.Kind == tree.Scalar:
		return []*tree.Node{n}
	}
	return n.Items
}

func checkCertificates(text string) string {
	found := 0
	for rest := []byte(text); ; found++ {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		switch {
		case block == nil && found == 0:
			return "must be a complete PEM certificate, starting with -----BEGIN CERTIFICATE-----"
		case block == nil:
			return ""
		case strings.HasSuffix(block.Type, "PRIVATE KEY"):
			return "contains a private key; provide only the CA's certificate"
		case block.Type != "CERTIFICATE":
			return "must contain only PEM certificates"
		}
		if _, err := x509.ParseCertificate(block.Bytes); err != nil {
			return "contains a malformed certificate"
		}
	}
}
