package stagespec

import (
	"fmt"
	"net/url"
	"regexp"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/config/tree"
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
			r.Warnf(n.Origin, path, "unusable SSH key: the value %s", reason)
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
			return "is a DSA key, which sshd no longer accepts; create a new key with `ssh-keygen -t ed25519`"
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
	const whole = "paste the whole line from the .pub file"
	if what := tree.DescribeInvisible(line); what != "" {
		return "contains " + what
	}
	switch first, _, _ := strings.Cut(line, " "); {
	case strings.Contains(line, "PRIVATE KEY"):
		return "is a private key, which must stay secret; create a new key pair with ssh-keygen and " + whole
	case strings.Contains(line, "BEGIN SSH2"):
		return "is in PuTTY's format; use the OpenSSH format that PuTTYgen displays"
	case fetch.IsPlainHTTP(line):
		return "is an http URL, but keys are only fetched over TLS; use https"
	case strings.HasPrefix(line, "gh:"):
		return "uses cloud-init's gh: prefix; use github:NAME"
	case strings.Contains(line, "…") || strings.Contains(line, "..."):
		return "is a placeholder; " + whole
	case strings.HasPrefix(first, "AAAA"):
		return "has no key type prefix such as ssh-ed25519; " + whole
	case strings.HasSuffix(line, ".pub") || strings.HasPrefix(line, "~") || strings.HasPrefix(line, "/"):
		return "is a file path; " + whole
	}
	return "is malformed or truncated; " + whole
}

// IsKeySource reports whether a line names keys to fetch, such as github:NAME. It is the test that yip applies.
func IsKeySource(line string) bool {
	u, err := url.Parse(line)
	return err == nil && u.Scheme != ""
}

// KeyLines splits entries, each of which may have several lines, and drops blank lines.
func KeyLines(entries []string) (lines []string) {
	for line := range strings.Lines(strings.Join(entries, "\n")) {
		if line = strings.TrimSpace(line); line != "" {
			lines = append(lines, line)
		}
	}
	return lines
}
