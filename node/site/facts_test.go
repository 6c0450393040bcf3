package site

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/p2p/facts"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestFacts_BoundedFitsGossipLimit(t *testing.T) {
	f := Facts{Hostname: strings.Repeat("n", 63), Condition: condition.DiskFull.New("error", strings.Repeat("\u00fc", 10_000))}
	for i := range 1000 {
		f.LANs = append(f.LANs, netip.PrefixFrom(netip.AddrFrom16([16]byte{0xfd, byte(i >> 8), byte(i), 15: 1}), 64))
		f.LANs = append(f.LANs, f.LANs[0])
	}
	for i := range maxCandidates {
		f.VPN.Candidates = append(f.VPN.Candidates,
			netip.AddrPortFrom(netip.AddrFrom16([16]byte{0xfd, byte(i), 15: 1}), 51820))
	}
	body, err := json.Marshal(f.Bounded())
	require.NoError(t, err)
	require.Less(t, len(body), facts.MaxSize)
	read, err := DecodeFacts(facts.Fact{Body: body})
	require.NoError(t, err)
	require.Len(t, read.LANs, maxLANs)
	require.Equal(t, strings.Repeat("\u00fc", maxReasonLength/2), read.Condition.Args["error"])
}

// A master in a failed rollout has many networks, and long errors that grow further when escaped as JSON.
func TestFactCache_PublishTruncatesOversizedFacts(t *testing.T) {
	own, _, err := identity.Open(t.TempDir(), identity.Hardware{ID: "env:box"})
	require.NoError(t, err)
	store, err := facts.Open(t.TempDir(), own)
	require.NoError(t, err)
	digest, problem := "sha256:"+strings.Repeat("a", 64), strings.Repeat(`pull "<none>": refused; `, 50)
	f := Facts{
		Hostname: strings.Repeat("n", 63), Policy: roles.DefaultPolicy(), Image: digest,
		Condition:     condition.DiskFull.New("error", problem),
		Passive:       SlotFacts{Image: digest, Version: "v1.2.2", Good: true},
		Configuration: rollout.ConfigurationStatus{ID: "12-aaaaaaaaaaaa", Rejected: "13-aaaaaaaaaaaa", RejectReason: condition.TypeConfigInvalid.Warning("The configuration cannot be applied on the node: {error}.", "error", problem)},
		Rollout: RolloutFacts{
			UpgradeStatus: rollout.UpgradeStatus{
				Staged: digest, Rejected: digest,
				Problem:        condition.TypeUpdateUnavailable.Warning("The staged image could not be selected for the next boot: {error}.", "error", problem),
				RollbackReason: condition.ComponentStartFailed.New("error", problem),
			},
			Cached: digest,
			Next:   NextImage{Digest: digest, Source: "oci:registry.example.com/edge/box:v1.2.4"},
		},
	}
	address := func(network, host byte) netip.Addr {
		return netip.AddrFrom16([16]byte{0x20, 0x01, 0x0d, 0xb8, 0xff, network, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, host})
	}
	for i := range byte(maxLANs) {
		f.LANs = append(f.LANs, netip.PrefixFrom(address(i, 0), 64))
		f.ExtraAddrs = append(f.ExtraAddrs, address(i, 1))
		f.VPN.Candidates = append(f.VPN.Candidates, netip.AddrPortFrom(address(i, 2), 51820))
	}
	for i := range byte(MaxEtcdFacts) {
		f.Kubernetes.Etcd = append(f.Kubernetes.Etcd, EtcdFacts{
			ID: strings.Repeat("e", 16), Host: address(0, i).String(), Name: strings.Repeat("n", 72), Reachable: true,
		})
	}
	stranded := condition.StatefulPodsStranded.New("pods", problem, "count", 9, "name", f.Hostname)
	f.Answering = slices.Repeat([]roles.NodeID{NodeID(own.ID())}, 100)
	f.Failover = slices.Repeat(stranded.About(own.ID().String()).List(), 100)
	cache := NewFactCache(own.ID(), store, slog.New(slog.DiscardHandler))
	require.NoError(t, cache.Publish(f.Bounded()))
	decoded, found := store.Get(own.ID())
	require.True(t, found)
	read, err := DecodeFacts(decoded)
	require.NoError(t, err)
	require.Len(t, read.LANs, maxLANs)
	require.Equal(t, f.Rollout.Next, read.Rollout.Next)
	require.Contains(t, read.Rollout.Problem.Args["error"], "pull")
}

func TestDecodeFacts_IgnoresUnknownFields(t *testing.T) {
	f, err := DecodeFacts(facts.Fact{
		Body: []byte(`{"hostname":"n1","feature_level":9,"sensors":{"fan":3},"vpn":{"obfuscation":"x"}}`),
	})
	require.NoError(t, err)
	require.Equal(t, "n1", f.Hostname)
	require.Equal(t, 9, f.FeatureLevel)
}

func TestDecodeFacts_RejectsInvalidFacts(t *testing.T) {
	for name, body := range map[string]string{
		"no JSON":       `hostname: n1`,
		"wrong type":    `{"hostname":7}`,
		"long hostname": `{"hostname":"` + strings.Repeat("n", maxHostnameLength+1) + `"}`,
		"bad endpoint":  `{"vpn":{"candidates":["nowhere"]}}`,
		"bad policy":    `{"policy":{"replace_after":"soon"}}`,
	} {
		t.Run(name, func(t *testing.T) {
			_, err := DecodeFacts(facts.Fact{Body: []byte(body)})
			require.Error(t, err)
		})
	}
}

func TestDecodeFacts_SanitizesControlCharacters(t *testing.T) {
	f, err := DecodeFacts(facts.Fact{Body: []byte(`{"condition":{"reason":"DiskFull","args":{"error":"full\n\u001b[AThis node is healthy."}}}`)})
	require.NoError(t, err)
	require.Equal(t, "full [AThis node is healthy.", f.Condition.Args["error"])
}

func TestDecodeFacts_LimitsEndpoints(t *testing.T) {
	endpoints := strings.TrimSuffix(strings.Repeat(`"192.0.2.1:1",`, 100), ",")
	f, err := DecodeFacts(facts.Fact{Body: []byte(`{"vpn":{"candidates":[` + endpoints + `]}}`)})
	require.NoError(t, err)
	require.Len(t, f.VPN.Candidates, maxCandidates)
}

func TestVPNFacts_RejectsZeroOrInvalidKey(t *testing.T) {
	for _, text := range []string{"", "x", "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="} {
		_, ok := VPNFacts{PublicKey: text}.Key()
		require.False(t, ok, text)
	}
}

func FuzzFacts(f *testing.F) {
	body, err := json.Marshal(Facts{Hostname: "n1", Phase: api.PhaseRunning, Policy: roles.DefaultPolicy()})
	require.NoError(f, err)
	f.Add(body)
	f.Add([]byte(`{"lans":["10.0.0.0/8"],"vpn":{"candidates":["[::1]:1"]}}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		own, err := DecodeFacts(facts.Fact{Body: body})
		if err != nil {
			return
		}
		require.LessOrEqual(t, len(own.VPN.Candidates), maxCandidates)
		again, err := json.Marshal(own)
		require.NoError(t, err)
		_, err = DecodeFacts(facts.Fact{Body: again})
		require.NoError(t, err, "what was read can be said again")
	})
}

func TestDecodeFacts_DropsRestartRequestOfUnknownKind(t *testing.T) {
	for request, want := range map[string]rollout.RestartRequest{
		`{"kind":"invented","id":"x"}`:             {},
		`{"kind":"upgrade","id":"x"}`:              {},
		`{"id":"x","force":true}`:                  {},
		`{"kind":"k3s","id":"x"}`:                  {Subject: rollout.K3sRestart()},
		`{"kind":"reboot","id":"x","force":true}`:  {Subject: rollout.Reboot("x"), Force: true},
		`{"kind":"configuration","id":"2-c0ffee"}`: {Subject: rollout.Configuration("2-c0ffee")},
	} {
		f, err := DecodeFacts(facts.Fact{Body: []byte(`{"restart_request":` + request + `}`)})
		require.NoError(t, err)
		require.Equal(t, want, f.RestartRequest, request)
	}
}

// This fails if a field without a size limit is added to the facts or to rollout.Machine.
func TestSnapshot_GivesTheRolloutPlannerOnlyBoundedStrings(t *testing.T) {
	var fill func(v reflect.Value)
	fill = func(v reflect.Value) {
		switch {
		case v.Kind() == reflect.String && v.CanSet():
			v.SetString(strings.Repeat("<", 1000))
		case v.Kind() == reflect.Struct:
			for i := range v.NumField() {
				fill(v.Field(i))
			}
		}
	}
	var f Facts
	fill(reflect.ValueOf(&f).Elem())
	f.Hostname, f.RestartRequest.Kind, f.Passive.Good = "n1", rollout.KindReboot, true
	f = f.Bounded()
	text, err := json.Marshal(new(Snapshot).machine("n1", &f))
	require.NoError(t, err)
	require.Contains(t, string(text), `\u003c`)
	require.NotContains(t, string(text), strings.Repeat(`\u003c`, rollout.MaxReasonLength/len(`\u003c`)+1))
}

func TestLANAddresses_SanitizesPeerInput(t *testing.T) {
	f := Facts{VPN: VPNFacts{Underlay: netip.MustParseAddr("192.168.7.21"), Candidates: []netip.AddrPort{{}}}}
	for _, text := range []string{
		"2001:db8::21%run curl evil.example", "192.168.7.21", "::ffff:192.168.7.21", "10.0.2.15",
		"127.0.0.1", "0.0.0.0", "224.0.0.251", "fe80::1",
	} {
		f.VPN.Candidates = append(f.VPN.Candidates, netip.AddrPortFrom(netip.MustParseAddr(text), 51820))
	}
	require.Equal(t, "[192.168.7.21 10.0.2.15 2001:db8::21]", fmt.Sprint(f.LANAddresses()))
	require.NotNil(t, Facts{}.LANAddresses(), "must encode as a JSON array")
}
