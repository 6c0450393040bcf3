package cli

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/cmdutil"
)

func TestRemedies_UseOnlyTargetFlagsThatTheirCommandsSupport(t *testing.T) {
	remoteCommand := regexp.MustCompile("`muster (--site \\S+(?: --node \\S+)?) ([^`]+)`")
	checked := 0
	for _, d := range condition.Definitions() {
		remedy := condition.Reader{Site: "shop"}.Remedy(d.Remedy, "box")
		for _, match := range remoteCommand.FindAllStringSubmatch(remedy, -1) {
			c, _, err := NewRootCommand().Find(strings.Fields(match[2]))
			require.NoError(t, err, remedy)
			require.NoError(t, c.ParseFlags(strings.Fields(match[1])), remedy)
			assert.NoError(t, cmdutil.CheckTargetFlags(c, nil), remedy)
			checked++
		}
	}
	require.NotZero(t, checked)
}
