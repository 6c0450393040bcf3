package steps

import (
	"fmt"
	"regexp"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/internal/config/tree"
	"github.com/muster-edge/muster/internal/fetch"
)

// keySourcePattern matches a source from which keys are fetched at boot.
var keySourcePattern = regexp.MustCompile(`^(github|gitlab):\S+$|^https://\S+$`)

// keyTypeDSA is the key type that OpenSSH no longer supports.
const keyTypeDSA = "ssh-dss"

// checkKeys warns about every SSH key under n that sshd would silently ignore.
func checkKeys(r *tree.Report, path string, n *tree.Node) {
	for _, e := range n.Entries { // keyed by user name
		checkKeys(r, path+"."+tree.SafeKey(e.Key), e.Value)
	}
	for i, item := range n.Items {
		checkKeys(r, fmt.Sprintf("%s[%d]", path, i), item)
	}
	if n.Kind == tree.Scalar {
		if reason := checkAuthorizedKeys(n.Text); reason != "" {
			r.Warnf(n.Origin, path, "lets nobody in: it %s", reason)
		}
	}
}

// checkAuthorizedKeys validates authorized_keys lines and returns a message, or "" if they are valid. The message never
// quotes the text, which may be a private key.
func checkAuthorizedKeys(text string) string {
	found := false
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		found = true
		if keySourcePattern.MatchString(line) {
			continue
		}
		key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line))
		if strings.Contains(line, keyTypeDSA+" ") || (err == nil && key.Type() == keyTypeDSA) {
			return "is a DSA key, which sshd does not take any more; make one with: ssh-keygen -t ed25519"
		}
		if err != nil {
			return explainInvalidKey(line)
		}
	}
	if !found {
		return "is empty"
	}
	return ""
}

func explainInvalidKey(line string) string {
	const whole = "the whole line of the file that ends in .pub belongs here"
	if what := tree.DescribeInvisible(line); what != "" {
		return "has " + what
	}
	switch first, _, _ := strings.Cut(line, " "); {
	case strings.Contains(line, "PRIVATE KEY"):
		return "is a private key, which nobody else may have: make a new pair with ssh-keygen; " + whole
	case strings.Contains(line, "BEGIN SSH2"):
		return "is in the form of PuTTY, and sshd reads that of OpenSSH, which PuTTYgen shows in its window"
	case fetch.IsPlainHTTP(line):
		return "is an http URL, and keys are fetched only with TLS: use https"
	case strings.HasPrefix(line, "gh:"):
		return "means a name at GitHub to cloud-init alone: write github:NAME"
	case strings.Contains(line, "…") || strings.Contains(line, "..."):
		return "is the example of a key; " + whole
	case strings.HasPrefix(first, "AAAA"):
		return "lacks the type that comes first, such as ssh-ed25519; " + whole
	case strings.HasSuffix(line, ".pub") || strings.HasPrefix(line, "~") || strings.HasPrefix(line, "/"):
		return "names a file of another machine; " + whole
	}
	return "is no SSH key, or a part of one; " + whole
}
