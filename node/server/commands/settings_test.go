package commands

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

const (
	cosignTestdata = "../../../upgrade/image/testdata/cosign/"
	userKey        = "12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"
)

// change applies the site's text with more lines, or undoes the last change if there are none.
func (s *configSite) change(lines ...string) (api.ConfigurationPlan, error) {
	req := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: siteText("a") + strings.Join(lines, "\n")}
	if len(lines) == 0 {
		req = api.ConfigurationRequest{Action: api.ConfigurationUndo}
	}
	plan, err := s.master.ChangeConfiguration(s.t.Context(), req)
	if err == nil && plan.ID != "" {
		s.complete(s.master, s.worker)
	}
	return plan, err
}

func (s *configSite) mustChange(lines ...string) api.ConfigurationPlan {
	s.t.Helper()
	plan, err := s.change(lines...)
	require.NoError(s.t, err)
	return plan
}

func TestChangeConfiguration_CommitsAndUndoesPolicyAndWindow(t *testing.T) {
	s := newConfigSite(t, "a")
	installed := s.snapshot(s.master).State.Policy
	lines := []string{"p2p.join: approval", "p2p.replace_after: 1h", "upgrade.window: Sun 02:00-04:00 Europe/Berlin"}
	plan := s.mustChange(lines...)
	require.Len(t, plan.Changes, 3)
	require.Contains(t, plan.Changes, api.ConfigurationChange{Key: "p2p.join", Text: "approval instead of lan"})
	now := s.snapshot(s.master)
	require.Equal(t, time.Hour, now.State.Policy.ReplaceAfter)
	require.Equal(t, "Sun 02:00-04:00 Europe/Berlin", now.Settings.Window.String())
	require.True(t, s.mustChange(lines...).Repeats)

	s.mustChange()
	require.Equal(t, installed, s.snapshot(s.master).State.Policy)
	require.Zero(t, s.snapshot(s.master).Settings.Window)
}

// The founders may have had the key in another file, or from config_url.
func TestChangeConfiguration_KeepsSettingThatNoRevisionHad(t *testing.T) {
	s := newConfigSite(t, "a")
	policy := s.snapshot(s.master).State.Policy
	policy.Join = roles.JoinApproval
	s.set(roles.KeyPolicy, policy)
	s.mustChange("p2p.dns: true")
	require.Equal(t, roles.JoinApproval, s.snapshot(s.master).State.Policy.Join)
	s.mustChange("p2p.join: lan")
	require.Equal(t, roles.JoinLAN, s.snapshot(s.master).State.Policy.Join)
}

func TestChangeConfiguration_RejectedSettingChangesNothing(t *testing.T) {
	s := newConfigSite(t, "a")
	taken, err := roles.AddressAt(s.snapshot(s.master).State.Policy.Range, 2)
	require.NoError(t, err)
	s.set(roles.AddressKey(s.worker.id), roles.Address{Addr: taken})
	before := s.ledger.View().Index()
	for line, want := range map[string]string{
		"kubevip.eip: " + taken.String():           "is the mesh address of",
		"k3s.enabled: false":                       "k3s.enabled cannot change",
		"p2p.vpn.range: 10.9.0.0/16":               "mesh addresses are permanent",
		"cosign-key: /nowhere":                     "cosign-key",
		"upgrade.follow: registry.example/os:main": "requires cosign-key",
		"upgrade.release: site:sha256:df07":        "must be a reference",
	} {
		_, err := s.change(line, "p2p.join: open")
		require.ErrorContains(t, err, want)
		require.Equal(t, before, s.ledger.View().Index(), line)
	}
	s.mustChange("kubevip.eip: " + taken.Next().String()) // a LAN may use the rest of the range
	require.Equal(t, taken.Next(), s.snapshot(s.master).State.Policy.VIP)
}

func TestChangeConfiguration_NeverRestoresRevokedSigningKey(t *testing.T) {
	s := newConfigSite(t, "a")
	read := func(name string) string {
		key, err := os.ReadFile(cosignTestdata + name)
		require.NoError(t, err)
		return string(key)
	}
	old, next := read("ec.pub"), read("other.pub")
	requireTrusted := func(want ...string) {
		t.Helper()
		require.Equal(t, want, s.snapshot(s.master).Settings.TrustedKeys())
	}
	s.mustChange(fmt.Sprintf("cosign-key: %q", old))
	requireTrusted(old)
	s.mustChange(fmt.Sprintf("cosign-key: [%q, %q]", old, next))
	requireTrusted(old, next)
	s.mustChange(fmt.Sprintf("cosign-key: [%q]", next))
	requireTrusted(next)

	require.Contains(t, fmt.Sprint(s.mustChange().Warnings), "was revoked")
	requireTrusted(next)
	_, err := s.change(fmt.Sprintf("cosign-key: %q", old))
	require.ErrorIs(t, err, api.ErrRefused, "it would seem to remove the current key")
	for _, line := range []string{"cosign-key: []", "p2p.dns: true"} {
		require.Contains(t, fmt.Sprint(s.mustChange(line).Warnings), "keeps its keys")
		requireTrusted(next)
	}
	s.mustChange("cosign: false")
	requireTrusted()
	s.mustChange("p2p.dns: false")
	requireTrusted(next)
}

func TestChangeConfiguration_NeverRestoresRemovedUser(t *testing.T) {
	s := newConfigSite(t, "a")
	s.mustChange("p2p.users: [{name: bob, role: admin, key: " + userKey + "}]")
	s.mustChange("p2p.users: []")
	require.Contains(t, fmt.Sprint(s.mustChange().Warnings), "bob was removed")
	_, exists := roles.LookupUser(s.ledger.View(), userKey)
	require.False(t, exists)
	require.True(t, roles.IsFormerUser(s.ledger.View(), userKey))
}

// registry resolves the references that it has.
type registry map[string]rollout.Image

func (r registry) Resolve(_ context.Context, reference string) (rollout.Image, error) {
	if image, found := r[reference]; found {
		return image, nil
	}
	return rollout.Image{}, errors.New("not found")
}

func TestChangeConfiguration_WarnsOfUnresolvedRelease(t *testing.T) {
	s := newConfigSite(t, "a")
	s.master.Images = registry{"os:v2": {Digest: "sha256:2"}}
	require.NotContains(t, fmt.Sprint(s.mustChange("upgrade.release: os:v2").Warnings), "upgrade.release")
	require.Contains(t, fmt.Sprint(s.mustChange("upgrade.release: os:typo").Warnings), "cannot be resolved")

	status, err := s.master.Configuration(t.Context(), nil)
	require.NoError(t, err)
	require.Equal(t, api.ConfigurationProgressing, status.State)
	require.Equal(t, "os:typo", status.Release)
}

func TestChangeConfiguration_StartsReleaseOncePerChange(t *testing.T) {
	s := newConfigSite(t, "a")
	s.master.Images = registry{"os:v2": {Digest: "sha256:2"}}
	isDue := func() bool { return s.snapshot(s.master).Rollout(time.Now()).IsReleaseDue() }
	s.mustChange("upgrade.release: os:v2")
	require.True(t, isDue())
	_, err := s.master.ChangeRollout(t.Context(), api.RolloutRequest{
		Action: api.RolloutStart, Release: "os:v2", Target: &rollout.Image{Digest: "sha256:2"},
	})
	require.NoError(t, err)
	require.False(t, isDue())
	s.mustChange("upgrade.release: os:v2", "p2p.dns: true")
	require.False(t, isDue())

	s.mustChange("upgrade.release: os:v3")
	s.mustChange()
	require.True(t, isDue(), "the release has changed twice")
}

func TestChangeConfiguration_NeverUndoesToFileOfLateMachine(t *testing.T) {
	s := newConfigSite(t, "a")
	s.set(roles.MemberKey(s.master.id), roles.Member{ID: s.master.id, Hostname: "n0", Admission: roles.AdmittedOnLAN})
	s.mustChange("p2p.dns: true")
	_, err := s.change()
	require.ErrorContains(t, err, "joined later")
}

func TestChangeConfiguration_WarnsOfWhatThisSiteIgnores(t *testing.T) {
	s := newConfigSite(t, "a")
	warnings := func(policy roles.Policy) string {
		snapshot := s.snapshot(s.master)
		snapshot.State.Policy = policy
		const text = "#cloud-config\np2p.masters: 1\nk3s.args: [--etcd-s3]\nupgrade.ring_wait: 1h\n"
		_, plan, err := parseConfigurationRequest(snapshot, api.ConfigurationRequest{Text: text})
		require.NoError(t, err)
		return strings.Join(plan.Warnings, "\n")
	}
	shrunk := roles.Policy{Kubernetes: true, HA: true}
	require.Contains(t, warnings(roles.Policy{Kubernetes: true}), "--etcd-s3")
	require.NotContains(t, warnings(shrunk), "--etcd-s3")
	require.Contains(t, warnings(shrunk), "upgrade.ring_wait")
	s.set(roles.KeyFleet, roles.Fleet{})
	require.Empty(t, warnings(shrunk))
}
