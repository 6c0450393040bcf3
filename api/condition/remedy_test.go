package condition

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestReader_AdaptsCommandsForRemoteUser(t *testing.T) {
	why := OnNode.Run("muster why")
	for command, want := range map[Command]string{
		OnSite.Run("muster nodes"):           "muster --site s nodes",
		OnMaster.Run("muster node remove b"): "muster --site s node remove b",
		why:                                  "muster --site s --node b why",
		why.at(subjectNode):                  "muster --site s --node b why",
		why.at(chosenNode):                   "muster --site s --node NODE why",
		why.at("{@nodes}"):                   "muster --site s --node it why",
		why.at("{unsafe}"):                   "muster --site s --node NODE why",
		why.at("{missing}"):                  "muster --site s --node NODE why",
		InShell.Run("dmesg"):                 "muster --site s --node b ssh -t sudo dmesg",
		Anywhere.Run("muster fleet apply"):   "muster fleet apply",
	} {
		c := Code("X").New("nodes", []string{"it", "d"}, "unsafe", "c;reboot")
		remedy := c.expandRemedy(Advise("Run %s.", command), nil)
		assert.Equal(t, Advise("Run %s.", Anywhere.Run(want)), Reader{Site: "s"}.Remedy(remedy, "b"))
		assert.Equal(t, remedy, Reader{Node: "b"}.Remedy(remedy, "b"))
	}
}

func TestReader_NamesNodeForUserOnAnother(t *testing.T) {
	remedy := Advise("%s, %s on it, %s.", InShell.Run("date"), InShell.Run("dmesg").at(subjectNode), OnMaster.Run("muster nodes"))
	assert.Equal(t, "`date` on b, `dmesg` on it, `muster nodes` on a master.", Reader{Node: "a"}.Remedy(remedy, "b").Text)
}

func TestRemedies_DeclareEachCommand(t *testing.T) {
	for _, d := range Definitions() {
		prose := d.Remedy.Text
		for _, c := range d.Remedy.Commands {
			assert.Equal(t, 1, strings.Count(prose, c.String()), "%s must mention %s once", d.Code, c)
			prose = strings.Replace(prose, c.String(), "", 1)
			if c.Node != subjectNode && c.Node != chosenNode {
				assert.Contains(t, prose, "on "+c.Node, d.Code)
			}
		}
		assert.NotRegexp(t, "%s|`(muster|[a-z]+ctl) ", prose, d.Code)
	}
}

func TestRemedies_StartWithStepThatKeepsData(t *testing.T) {
	noAlternative := []Code{
		DatastoreCorruptRestorable, VolumesLost, // the data is already lost
		IntactDatastoreElsewhere, DatastoreElsewhere, RecoveryUnconfirmed, // a user has started a recovery
		NodeRevoked, K3sClusterMismatch, SiteConflictAfterRecovery, RivalGenerationExists, SiteConflictBlocksJoin,
	}
	endOfStep := regexp.MustCompile(`\. |, or `)
	for _, d := range Definitions() {
		if slices.Contains(noAlternative, d.Code) {
			continue
		}
		first := endOfStep.Split(d.Remedy.Text, 2)
		for _, c := range d.Remedy.Commands {
			assert.False(t, c.canDestroyData() && strings.Contains(first[0], c.Line), d.Code)
		}
		assert.NotRegexp(t, `(?i)\b(wipe|reset|erase|discard|restore a|delete (data|unused))\b`, first[0], d.Code)
	}
}

func TestRemedies_KeepShellTextOutOfCommands(t *testing.T) {
	for _, value := range []string{"a;evil", "$(evil)", "`evil`", "a\nevil", "a' evil '", "a|evil", "a>evil"} {
		for _, d := range Definitions() {
			c := Condition{Code: d.Code, Args: map[string]string{}}
			for _, name := range d.ArgNames() {
				c.Args[name] = value
			}
			remedy := c.Report(nil).Remedy
			for _, command := range remedy.Commands {
				assert.NotContains(t, command.Line, "evil", d.Code)
				assert.Contains(t, remedy.Text, command.Line, d.Code)
			}
		}
	}
	assert.Equal(t, "muster node remove NODE", Code("X").New("node", "--yes").expandLine(removeNode.Line, nil))
}
