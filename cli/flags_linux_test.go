package cli

import (
	"cmp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
)

func TestFlagLimits_RefuseEachIgnoredFlag(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	anyCommand := map[string]string{"--run-dir": "status", "--lose-volumes": "node leave", "--lose-newer": "snapshot restore"}
	values := map[string]string{"bool": "true", "duration": "1s"}
	for _, l := range flagLimits {
		for flag := range strings.FieldsSeq(l.flags) {
			args := strings.Fields(cmp.Or(l.command, anyCommand[flag]))
			c, _, err := NewRootCommand().Find(args)
			require.NoError(t, err)
			for name := range strings.FieldsSeq(flag + " " + l.with) {
				known := c.Flag(strings.TrimPrefix(name, "--"))
				require.NotNil(t, known, "%s has no %s", c.CommandPath(), name)
				value, isSpecial := values[known.Value.Type()]
				if name == "--output" {
					value = "json"
				} else if !isSpecial {
					value = "1"
				}
				args = append(args, name+"="+value)
			}
			if l.command == "fleet remove" {
				args = append(args, "shop")
			}
			r := clitest.Run(t, "", args...)
			require.Equal(t, api.ExitUsage, r.Code, args)
			require.Contains(t, r.Stderr, flag+" has no effect", args)
		}
	}
}

func TestRegistryFlags_WarnOnlyIfAllImagesAreLocal(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for line, want := range map[string]int{
		"image inspect dir:/absent":                               3,
		"deploy iso ocifile:/absent --bundle ocifile:/absent":     3,
		"deploy iso ocifile:/absent --bundle registry.example/os": 0,
		"deploy iso registry.example/os":                          0,
	} {
		// The absent key ends the command before it opens an image.
		args := strings.Fields(line + " --key /absent --insecure --limit-rate 1M --mirror localhost")
		require.Equal(t, want, strings.Count(clitest.Run(t, "", args...).Stderr, "has no effect"), line)
	}
}
