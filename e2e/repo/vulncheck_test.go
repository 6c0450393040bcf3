package repo

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVulncheck_PassesOnlyAcceptedFindings(t *testing.T) {
	const accepted = "| GO-2000-0001 | a | no fix |\n| GO-2000-0002 | b | |\nGO-2000-0003 is only mentioned.\n"
	for name, c := range map[string]struct {
		report string
		status int
		passes bool
	}{
		"no findings":           {"No vulnerabilities found.", 0, true},
		"accepted":              {"Vulnerability #1: GO-2000-0001", 3, true},
		"accepted and new":      {"Vulnerability #1: GO-2000-0001\nVulnerability #2: GO-2000-0003", 3, false},
		"accepted, no reason":   {"Vulnerability #1: GO-2000-0002", 3, false},
		"database unreachable":  {"", 1, false},
		"unknown report format": {"Finding: GO-2000-0003", 3, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			list, fake := filepath.Join(dir, "accepted.md"), filepath.Join(dir, "govulncheck")
			require.NoError(t, os.WriteFile(list, []byte(accepted), 0o600))
			require.NoError(t, os.WriteFile(fake, fmt.Appendf(nil, "echo '%s'; exit %d", c.report, c.status), 0o600))
			check := exec.CommandContext(t.Context(), "hack/vulncheck", list, "binary")
			check.Env = append(os.Environ(), "GOVULNCHECK=sh "+fake)
			out, err := check.CombinedOutput()
			require.Equal(t, c.passes, err == nil, "%v: %s", err, out)
		})
	}
}
