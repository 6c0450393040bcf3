package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
)

// at is the fixed time in all golden files.
var at = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

var testNodes = []Node{
	{
		ID: "12D3KooWA", Hostname: "n1", Role: roles.MasterInit, Address: "10.1.0.1", Phase: PhaseRunning,
		Ready: true, Path: PathSelf,
		Version: "v0.1.0", K3sVersion: "v1.36.3+k3s1", Slot: "active", Image: "sha256:1234", LastSeen: at,
		LANAddresses: []netip.Addr{netip.MustParseAddr("192.168.7.21"), netip.MustParseAddr("2001:db8::21")},
	},
	{
		ID: "12D3KooWB", Hostname: "n2", Role: roles.Worker, Address: "10.1.0.2", Phase: PhaseInstalling,
		Path: PathDirect, Version: "v0.1.0", LastSeen: at, Reason: "Node n2 has not\treported yet\nreally",
		Condition: condition.PhaseInstalling.New().Report(nil),
	},
	{ID: "12D3KooWC", Phase: PhaseSearching, Path: PathNone, LastSeen: at, Reason: "unreachable"},
}

// healthWith returns a health in which all checks pass, except for c.
func healthWith(c Check) (h Health) {
	for _, name := range CheckNames {
		h.Checks = append(h.Checks, Check{Name: name, State: CheckPassing})
	}
	h.Checks[slices.Index(CheckNames, c.Name)] = c
	return h
}

var testStatus = Status{
	SiteName: "berlin", Relay: RelayConnected,
	Health: healthWith(Check{
		Name: CheckNodes, State: CheckFailing, Subjects: []string{"n3"},
		Causes: condition.NodeUnreachable.New("duration", 250*time.Second).About("12D3KooWC").List().
			Explain(func(string) string { return "n3" }),
	}),
	ID: "12D3KooWA", Hostname: "n1", Site: "5a17e", Phase: PhaseRunning, Role: roles.MasterInit, Address: "10.1.0.1",
	Coordinator: "12D3KooWA", CoordinatorHostname: "n1",
	Voters: []string{"12D3KooWA", "12D3KooWB", "12D3KooWC"}, Quorum: true, Members: 4, Generation: 0, Index: 42,
	FaultTolerance: FaultTolerance{Failures: 1, Masters: 3, Online: 3},
	DiskEncryption: DiskEncryptionTPM, RecoveryKeyLocation: RecoveryKeyInSite,
	Masters: 3, Version: "v0.1.0", VPN: "user",
	Conditions: condition.List{
		condition.ConfigWarning.New("warning", "p2p.dns has no effect"),
		condition.NodeUnreachable.New("duration", 250*time.Second).About("12D3KooWC"),
		condition.CoordinatorElection.New(),
	}.RootCauses(func(string) string { return "n3" }),
}

var testConfiguration = Configuration{
	State:      ConfigurationHalted,
	Conditions: condition.List{condition.ConfigHalted.New("node", "n1"), condition.ConfigLostAllMasters.New()}.Explain(nil),
	Revision:   &roles.Revision{Number: 4, Digest: "51d07a5c31d09be2", Author: "anna", CreatedAt: at},
	Previous:   &roles.Revision{Number: 3, Digest: "9be251d07a5c31d0", Author: "setup", CreatedAt: at.Add(-time.Hour)},
	Machines: []ConfigurationMachine{
		{
			Hostname: "n1", ID: "12D3KooWA", Role: roles.Worker, Step: ConfigurationRejected,
			Conditions: condition.ConfigLostAllMasters.New().List().Explain(nil),
			Current:    "3-9be251d07a5c", Rejected: "4-51d07a5c31d0",
		},
		{Hostname: "n2", ID: "12D3KooWB", Role: roles.MasterInit, Step: ConfigurationWaiting, RestartScope: "k3s"},
		{
			Hostname: "n3", ID: "12D3KooWC", Role: roles.Worker, Step: ConfigurationPartial,
			Conditions: condition.ConfigEdited.New().List().Explain(nil),
		},
		{Hostname: "n4", ID: "12D3KooWD", Role: roles.Worker, Step: ConfigurationOffline},
	},
}

func init() { time.Local = time.UTC } // golden files contain local times

func TestTextOutput_MatchesGoldenFiles(t *testing.T) {
	for name, write := range map[string]func(io.Writer) error{
		"nodes_wide.txt":  func(w io.Writer) error { return WriteNodesWide(w, testNodes) },
		"nodes.txt":       func(w io.Writer) error { return WriteNodes(w, testNodes) },
		"status.txt":      func(w io.Writer) error { return WriteStatus(w, testStatus) },
		"status_wide.txt": func(w io.Writer) error { return WriteStatusWide(w, testStatus) },
		"why_wide.txt":    func(w io.Writer) error { return WriteWhyWide(w, testStatus) },
		"why.txt":         func(w io.Writer) error { return WriteWhy(w, testStatus) },
		"why_unhealthy.txt": func(w io.Writer) error {
			lost := condition.QuorumLost.New("required", 2, "total", 3, "missing", 1, "nodes", []string{"n2", "n3"})
			return WriteWhy(w, Status{Site: "5a17e", Health: healthWith(Check{
				Name: CheckLedger, State: CheckFailing, Causes: lost.List().Explain(nil),
			})})
		},
		"status_starting.txt": func(w io.Writer) error {
			return WriteStatus(w, Status{
				ID: "12D3KooWA", Hostname: "n1", Phase: PhaseStarting,
				Conditions: PhaseStarting.Condition().List().RootCauses(nil),
			})
		},
		"events.txt": func(w io.Writer) error {
			return WriteEvents(w, []Event{
				{
					Time: at, Kind: "identity", Message: "the agent started and generated the node's identity key",
					Reason: "node ID 12D3KooWA",
				},
				{Time: at, Kind: "phase", Message: "searching: discovering peers to join or bootstrap a site"},
			})
		},
		"ledger.txt": func(w io.Writer) error {
			return WriteLedger(w, []Entry{
				{Key: "counter", Value: map[string]any{"next": 5}, Index: 7},
				{Key: "secret/agent-token", Value: "sealed", Index: 9},
			})
		},
		"configuration.txt": func(w io.Writer) error { return WriteConfiguration(w, testConfiguration) },
		"configuration_none.txt": func(w io.Writer) error {
			return WriteConfiguration(w, Configuration{
				State: ConfigurationNone, Machines: []ConfigurationMachine{{Hostname: "n1", Step: ConfigurationApplied}},
			})
		},
		"configuration_plan.txt": func(w io.Writer) error {
			many := ConfigurationPlan{
				Diff:        "--- current\n+++ new\n@@ -1 +1,2 @@\n #cloud-config\n+k3s: {enabled: true}\n",
				Changes:     []ConfigurationChange{{Key: "k3s.enabled", Text: "true instead of false", RestartScope: "k3s"}},
				IgnoredKeys: []string{"hostname", "p2p.network_token"},
				Warnings:    []string{"no user can log in"},
				Machines:    testConfiguration.Machines,
			}
			for i := range 20 {
				many.Machines = append(many.Machines, ConfigurationMachine{
					Hostname: fmt.Sprintf("k%d", i), Step: ConfigurationWaiting, RestartScope: "machine",
				})
			}
			return WriteConfigurationPlan(w, many)
		},
		"dns.txt": func(w io.Writer) error {
			return WriteDNS(w, []DNSRecord{{
				Name:      "registry.example",
				Addresses: []netip.Addr{netip.MustParseAddr("10.1.0.7"), netip.MustParseAddr("fd00::7")},
			}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			require.NoError(t, write(&out))
			require.NotContains(t, out.String(), "secret@")
			golden(t, name, out.String())
		})
	}
}

// Scripts and dashboards parse this JSON. Record any change in docs/CHANGELOG.md.
func TestJSONOutput_MatchesGoldenFiles(t *testing.T) {
	for name, value := range map[string]any{
		"nodes.json":  testNodes[:1],
		"status.json": testStatus,
		"ledger.json": []Entry{{Key: "counter", Value: map[string]any{"next": 5}, Index: 7}},
		"dns.json": []DNSRecord{
			{Name: "registry.example", Addresses: []netip.Addr{netip.MustParseAddr("10.1.0.7")}},
		},
		"configuration.json": testConfiguration,
		"events.json":        []Event{{Time: at, Kind: "phase", Message: "searching"}},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			require.NoError(t, WriteJSON(&out, value))
			golden(t, name, out.String())
		})
	}
}

func TestJSONOutput_AlwaysIncludesScriptFields(t *testing.T) {
	for name, c := range map[string]struct {
		value any
		want  []string
	}{
		"nodes": {Node{}, []string{
			"id", "hostname", "role", "address", "phase", "ready", "path", "version", "slot", "image", "last_seen",
			"reason", "k3s_version", "lan_addresses",
		}},
		"status": {Status{}, []string{
			"id", "hostname", "site", "phase", "role", "address", "coordinator", "voters", "quorum", "members",
			"conditions",
		}},
		"site ledger": {Entry{}, []string{"key", "value", "index"}},
	} {
		t.Run(name, func(t *testing.T) {
			text, err := json.Marshal(c.value)
			require.NoError(t, err)
			var fields map[string]any
			require.NoError(t, json.Unmarshal(text, &fields))
			for _, field := range c.want {
				require.Contains(t, fields, field)
			}
		})
	}
}

func TestWriteWhy_DescribesFaultToleranceAndDiskProtection(t *testing.T) {
	var out bytes.Buffer
	for _, tolerance := range []FaultTolerance{
		{Masters: 1, Online: 1},
		{Masters: 1, Online: 1, BackupNode: "n2", BackupTime: at},
		{Masters: 2, Online: 1},
		{Masters: 2, Unready: 1},
		{Masters: 2, Online: 1, Lagging: "n2"},
		{Masters: 2, Online: 2},
		{Masters: 2, Online: 2, Failures: 1, Witness: "192.0.2.9:4849"},
		{Masters: 2, Online: 2, PlainMajority: true},
		{Masters: 5, Online: 5, Failures: 2},
	} {
		require.NoError(t, WriteWhy(&out, Status{Masters: 2, FaultTolerance: tolerance}))
	}
	for _, s := range []Status{
		{Masters: 3, FaultTolerance: FaultTolerance{Masters: 3, Online: 3, Failures: 1}}, // prints nothing
		{DiskEncryption: DiskEncryptionNone},                                             // prints nothing
	} {
		require.NoError(t, WriteWhy(&out, s))
	}
	notes := strings.NewReplacer(noSite+"\n\n", "", noSite+"\n", "").Replace(out.String())
	golden(t, "why_protection.txt", notes)
}

func TestVerdict_IsTheSameInEveryOutput(t *testing.T) {
	for state, want := range map[CheckState]string{
		CheckPassing: "healthy", CheckNotApplicable: "healthy", CheckInterrupted: "updating",
		CheckUnknown: "degraded", CheckFailing: "degraded", "from the future": "degraded",
	} {
		s := Status{Site: "5a17e", Health: healthWith(Check{Name: CheckVIP, State: state})}
		var out bytes.Buffer
		require.NoError(t, WriteWhy(&out, s))
		require.NoError(t, WriteStatus(&out, s))
		require.NoError(t, WriteJSON(&out, s))
		require.Regexp(t, fmt.Sprintf(`(?s)^The site is %s\..*health +%[1]s.*"verdict": "%[1]s"`, want), out.String())
	}
}

func TestHealth_IgnoresVerdictWithoutChecks(t *testing.T) {
	var h Health
	require.NoError(t, json.Unmarshal([]byte(`{"verdict":"healthy"}`), &h))
	require.Equal(t, SiteDegraded, h.Verdict())
}

func TestWriteStatus_MentionsAnUnencryptedDisk(t *testing.T) {
	var out bytes.Buffer
	require.NoError(t, WriteStatus(&out, Status{DiskEncryption: DiskEncryptionNone}))
	require.Contains(t, out.String(), "install.encrypted_partitions")
}
