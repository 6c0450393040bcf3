package condition

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite docs/reference/conditions.md")

// withDefinitions replaces the product's definitions for one test.
func withDefinitions(t *testing.T, all ...Definition) {
	saved := definitions
	t.Cleanup(func() { definitions = saved })
	definitions = map[Code]Definition{}
	for _, d := range all {
		define(d)
	}
}

func TestReport_RendersArgumentsAndHostnames(t *testing.T) {
	withDefinitions(t, Definition{
		Code: "Down", Type: TypeNodeUnreachable, Severity: Error,
		Message: "Down for {time}: {error}.", Remedy: Advise("Start {@peers}."),
	})
	c := Code("Down").New("time", 15*time.Minute, "error", errors.New("{time}"), "peers", []string{"a", "b"}).About("c")
	r := c.Report(strings.ToUpper)
	require.Equal(t, "C: Down for 15m: {time}. Start A, B.", r.String())
	require.Equal(t, Error, r.Severity)
	require.Equal(t, referenceURL+"#nodeunreachable", r.URL)
	require.Equal(t, "NodeUnreachable/Down", r.Title())
}

func TestReport_ShowsUnknownCodeAsWarning(t *testing.T) {
	r := Code("FromTheFuture").New("disk", "sda").Report(nil)
	require.Equal(t, Warning, r.Severity)
	require.Equal(t, `FromTheFuture disk="sda"`, r.Text())
}

func TestReport_UsesTypeOfPeerOnlyForUnknownCode(t *testing.T) {
	for wire, want := range map[string]Type{
		`{"type":"QuorumLost","reason":"DiskFull"}`:         TypeResourcePressure,
		`{"reason":"DiskFull"}`:                             TypeResourcePressure,
		`{"type":"HardwareFault","reason":"FromTheFuture"}`: TypeHardwareFault,
		`{"type":"Invented","reason":"FromTheFuture"}`:      TypeUnknown,
		`{"reason":"FromTheFuture"}`:                        TypeUnknown,
	} {
		var c Condition
		require.NoError(t, json.Unmarshal([]byte(wire), &c))
		assert.Equal(t, want, c.Bounded(100).Report(nil).Type, wire)
	}
}

func TestCondition_KeepsTypeForVersionThatLacksCode(t *testing.T) {
	wire, err := json.Marshal(Undervoltage.New().Bounded(100))
	require.NoError(t, err)
	require.JSONEq(t, `{"type":"HardwareFault","reason":"Undervoltage"}`, string(wire))

	withDefinitions(t)
	var c Condition
	require.NoError(t, json.Unmarshal(wire, &c))
	require.Equal(t, TypeHardwareFault, c.Report(nil).Type)
}

func TestInline_IsIdentifiedByItsMessage(t *testing.T) {
	stopping := func(node string) Condition {
		return TypeRoleChanging.Pending("Waiting for {@node} to stop.", "node", node)
	}
	other := TypeRoleChanging.Warning("{@node} cannot stop.", "node", "a")
	require.Equal(t, stopping("a").Kind(), stopping("b").Kind())
	require.False(t, stopping("a").Equal(other))

	reports := List{other, stopping("a").Bounded(100), stopping("a")}.RootCauses(strings.ToUpper)
	require.Equal(t, []string{"Waiting for A to stop.", "A cannot stop."}, reports.Strings())
	require.Equal(t, reports[:1], reports.Blocking())
	require.Equal(t, "RoleChanging", reports[0].Title())
}

func TestInline_IsQuotedOnceDecoded(t *testing.T) {
	sent := TypeRoleChanging.Pending("Waiting for {@node} to stop.", "node", "a")
	wire, err := json.Marshal(sent)
	require.NoError(t, err)
	for _, received := range []Condition{{}, TypeNodeStarting.Pending("A variable that is reused.")} {
		require.NoError(t, json.Unmarshal(wire, &received))
		require.True(t, sent.Equal(received))
		require.Equal(t, `"Waiting for A to stop."`, received.Bounded(100).Report(strings.ToUpper).Text())
	}
}

func TestInline_GivesPeerNoErrorRemedyOrCommand(t *testing.T) {
	wire, err := json.Marshal(map[string]any{
		"type": TypeQuorumLost, "severity": Error, "remedy": "Reset it.", "ownTemplate": "Lost.\"\n\x1b Run {a}.",
		"template": "Lost.\"\n\x1b Run {a}.", "args": map[string]string{"a": "`reset`\u202e"},
	})
	require.NoError(t, err)
	var c Condition
	require.NoError(t, json.Unmarshal(wire, &c))
	require.Equal(t, Warning, c.Report(nil).Severity)
	require.Equal(t, `"Lost.\"\n\x1b Run 'reset'\u202e."`, c.String())

	c.Code = Undervoltage
	require.Equal(t, Undervoltage.New().String(), c.String(), "a template cannot borrow a definition")
}

func TestReport_SuppressesConsequences(t *testing.T) {
	siteWide, local, effect := Condition{Code: QuorumLost}, Condition{Code: LedgerVoteMissing}, Condition{Code: DecisionPending}
	for name, c := range map[string]struct{ in, want List }{
		"no cause":               {List{effect}, List{effect}},
		"cause on the same node": {List{effect, local}, List{local}},
		"cause on another node":  {List{effect.About("n2"), local}, List{local, effect.About("n2")}},
		"site-wide cause":        {List{effect.About("n2"), siteWide}, List{siteWide}},
		"duplicates and zeros":   {List{local, {}, local}, List{local}},
	} {
		var got List
		for _, r := range c.in.RootCauses(nil) {
			got = append(got, Condition{Code: r.Code, Node: r.Node})
		}
		assert.Equal(t, c.want, got, name)
	}
}

func TestReport_ShowsNodeLocalErrorOfAnotherNodeAsWarning(t *testing.T) {
	reports := List{IdentityConflict.New().About("worker"), IdentityConflict.New()}.RootCauses(nil)
	require.Equal(t, Reports{IdentityConflict.New().Report(nil)}, reports.WithSeverity(Error))
	require.Len(t, reports.WithSeverity(Warning), 1)
}

func TestReport_ShowsCauseOfCommonFaults(t *testing.T) {
	for cause, consequences := range map[Code][]Code{
		QuorumLost: {
			LedgerUnreachable, ControllerLacksQuorum, EtcdQuorumLost, KubernetesWriteFailed, APIServerUnreachable,
			DecisionPending, RestartQueued,
		},
		DiskFull:         {ControllerLacksSpace},
		FilesystemFailed: {StateWriteFailed},
		K3sCrashLooping:  {ReadinessPending},
		LANNotFound:      {NoPeers, LedgerUnreachable},
	} {
		all := List{{Code: cause}, {Code: ControllerFailed}}
		want := all.RootCauses(nil)
		for _, code := range consequences {
			all = append(all, Condition{Code: code})
		}
		assert.Len(t, want, 2, "%s hides an unrelated error", cause)
		assert.Equal(t, want, all.RootCauses(nil), cause)
	}
}

func TestLinkDown_HidesAdviceToRecover(t *testing.T) {
	for _, d := range Definitions() {
		// RecoveryBlocked is about a recovery that a user has started, and DataCorrupt about this node's own disk.
		isAboutLoss := d.Type != TypeRecoveryBlocked && d.Type != TypeDataCorrupt
		if isAboutLoss && strings.Contains(d.Remedy.Text, "muster site recover") {
			assert.True(t, d.NeedsLink, d.Code)
		}
	}
	all := List{QuorumLost.New(), NodeUnreachable.New().About("m2"), ControllerLacksQuorum.New(), LinkDown.New()}
	require.Equal(t, Reports{LinkDown.New().Report(nil)}, all.RootCauses(nil))
}

func TestFormatDuration_DropsZeroUnits(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0: "0s", 250 * time.Millisecond: "250ms", 10 * time.Second: "10s", 250500 * time.Millisecond: "4m10s",
		10 * time.Minute: "10m", 2 * time.Hour: "2h", 130 * time.Minute: "2h10m",
	} {
		assert.Equal(t, want, FormatDuration(d))
	}
}

func TestBounded_CutsOnlyLongValues(t *testing.T) {
	c := Code("X").New("error", strings.Repeat("e", 1000), "image", "v8").Bounded(100)
	require.Equal(t, map[string]string{"error": strings.Repeat("e", 98), "image": "v8"}, c.Args)
}

func FuzzBounded(f *testing.F) {
	f.Add(`{"type":"AgentDegraded","reason":"ControllerFailed","node":"n","args":{"controller":"ä","error":"{error}"}}`, uint8(3))
	f.Add(`{"type":"QuorumLost","template":"{a}{a}","pending":true,"args":{"a":"ä"}}`, uint8(3))
	f.Fuzz(func(t *testing.T, text string, limit uint8) {
		var c Condition
		if json.Unmarshal([]byte(text), &c) != nil {
			return
		}
		c = c.Bounded(int(limit))
		require.LessOrEqual(t, len(c.Args), maxArgs)
		require.LessOrEqual(t, len(c.Template+strings.Join(slices.Collect(maps.Values(c.Args)), "")), int(limit))
		require.True(t, utf8.ValidString(c.String()))
		require.LessOrEqual(t, len(c.Type), maxTypeLen)
		require.True(t, c.IsZero() || c.Report(nil).Type.IsDefined())
	})
}

func TestLayers_HaveNoCycles(t *testing.T) {
	var order []Code
	for _, l := range layers {
		order = append(order, l.faults...)
	}
	for i, code := range order {
		for _, earlier := range order[:i+1] {
			assert.False(t, code.New().Explains(earlier.New()) || earlier.New().IsHiddenBy(code.New()), "%s, %s", code, earlier)
		}
	}
}

func TestLayers_LeaveDecisionsAboutDataToTheAdmin(t *testing.T) {
	for _, l := range layers {
		for _, code := range slices.Concat(l.onNode, l.inSite) {
			assert.False(t, definitions[code].Remedy.CanDestroyData(), "%s would lose its remedy", code)
		}
	}
}

func TestDefinitions_AreWellFormed(t *testing.T) {
	for _, d := range Definitions() {
		assert.Regexp(t, `^[A-Z][A-Za-z0-9]+$`, d.Code)
		assert.Contains(t, []Severity{Error, Warning, Pending}, d.Severity, d.Code)
		assert.Regexp(t, `^[A-Z{`+"`"+`a-z].*[.}]$`, d.Message, d.Code)
		assert.LessOrEqual(t, len(d.ArgNames()), maxArgs, d.Code)
	}
}

func TestTypes_MatchDefinitions(t *testing.T) {
	for _, d := range Definitions() {
		assert.True(t, d.Type.IsDefined() && d.Type != TypeUnknown, "%s needs a type from type.go", d.Code)
		if namesake := Type(d.Code); namesake.IsDefined() {
			assert.Equal(t, namesake, d.Type, "%s is named like another type", d.Code)
		}
	}
	for _, conditionType := range Types() {
		assert.Regexp(t, `^[A-Z][A-Za-z]+$`, conditionType)
		assert.LessOrEqual(t, len(conditionType), maxTypeLen, conditionType)
	}
}

const documentHeader = `# Conditions

<!-- Generated from api/condition by "make docs". Do not edit. -->

A condition is something that is wrong or pending on a node or in its site. ` + "`muster why`, `muster status`" + `, the web UI,
webhooks and the metric ` + "`muster_condition`" + ` show them. Each has a *type*, which says what is affected, a *severity* and a
message. Errors, conditions with a remedy and some others also have a *reason*, which is empty for the rest. Text output
shows ` + "`Type/Reason`" + `, or only the type. A message in quotation marks was received or stored as text: it is a node's
own statement, so do not follow instructions in it.

## Compatibility

Select on ` + "`type` and `severity`" + ` in alerts and scripts. Their values are stable, and the [changelog](../CHANGELOG.md)
records every new or removed type. Reasons, arguments, messages and remedies can change in any release.

A type can have conditions of several severities, so select on both. While a site runs two versions, a node reports a
reason that it does not know as a warning, with the type that the other node gave it.

## Remedies

In JSON, *remedy* is the text, and *commands* lists the commands in it. Each has a *line*, and *on* says where it runs:

| On | Run the line |
|---|---|
| anywhere | As it is. With ` + "`--site`" + `, the CLI rewrites every command into this form. |
| site, master | On a master. |
| node, shell | As root on the command's *node*, or else on the node that the condition is about. If it is NODE, you choose. |

## Severities

| Severity | Meaning |
|---|---|
| error | The node or the site does not do its job. |
| pending | An operation is in progress, or waits for something that is expected to happen. |
| warning | The node works, but it or the site needs attention. |

[Checks](../explanation/health.md), not conditions, decide whether a site is healthy. Conditions explain a failed check.

## Types

Each type's section lists only the reasons that have a remedy. Words in braces stand for the condition's arguments.
[Troubleshooting](../guides/troubleshooting.md) has the longer procedures.
`

// canBeError reports whether the type has an error. The definitions suffice, because an inline condition is never one.
func canBeError(conditionType Type) bool {
	for _, d := range Definitions() {
		if d.Type == conditionType && d.Severity == Error {
			return true
		}
	}
	return false
}

// remediesOf returns a list item for each of the type's codes that has a remedy.
func remediesOf(conditionType Type) string {
	var list strings.Builder
	for _, d := range Definitions() {
		if d.Type != conditionType || d.Remedy.Text == "" {
			continue
		}
		severity := string(d.Severity)
		if d.NodeLocal {
			severity += "; a warning on other nodes"
		}
		fmt.Fprintf(&list, "- **%s** (%s): %s\n  *Remedy:* %s\n", d.Code, severity, d.Message, d.Remedy.Text)
	}
	return strings.ReplaceAll(list.String(), "{@", "{")
}

func TestDocument_MatchesDefinitions(t *testing.T) {
	var doc strings.Builder
	doc.WriteString(documentHeader)
	for _, name := range Types() {
		meaning := typeMeanings[name]
		if !canBeError(name) {
			meaning += " Never an error."
		}
		fmt.Fprintf(&doc, "\n### %s\n\n%s\n", name, meaning)
		if remedies := remediesOf(name); remedies != "" {
			doc.WriteString("\n" + remedies)
		}
	}
	const path = "../../docs/reference/conditions.md"
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(doc.String()), 0o644))
	}
	have, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, doc.String(), string(have), "run make docs")
}
