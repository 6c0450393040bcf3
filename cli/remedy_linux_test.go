package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
)

func TestRemedies_UseOnlyCommandsAndFlagsThatExist(t *testing.T) {
	checked := 0
	for _, d := range condition.Definitions() {
		remote := condition.Reader{Site: "shop"}.Remedy(d.Remedy, "box")
		for _, command := range slices.Concat(d.Remedy.Commands, remote.Commands) {
			line, _, _ := strings.Cut(command.Line, " -t sudo ") // the rest is for SSH, and is checked in its local form
			words := strings.Fields(line)
			if words[0] != "muster" {
				assert.Contains(t, []condition.Place{condition.Anywhere, condition.InShell}, command.On, line)
				continue
			}
			c, args, err := NewRootCommand().Find(words[1:])
			require.NoError(t, err, line)
			assert.False(t, cmdutil.IsGroup(c), line)
			c.InitDefaultHelpFlag()
			assert.NoError(t, c.ParseFlags(args), line)
			assert.NoError(t, cmdutil.CheckTargetFlags(c, nil), line)
			checked++
		}
	}
	require.NotZero(t, checked)
}
