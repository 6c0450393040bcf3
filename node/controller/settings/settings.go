// Package settings derives the site's [roles.Settings] and [roles.Policy] from a cloud-config. Unlike the rest of a
// configuration they need no canary, and take effect when they are committed. Only [Plan.DeferPolicy] delays some.
package settings

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node/controller/member"
	"github.com/muster-edge/muster/node/controller/vip"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Plan is the effect of a new configuration on the site's settings and policy.
type Plan struct {
	Settings roles.Settings
	Users    Users
	// Overrides are those that the site has afterwards. A new one lacks its author and time.
	Overrides []roles.Override
	// KeepsTarget means that the new Settings.Release is the rollout's current target, which need not start again.
	KeepsTarget bool
	// Policy holds the changed fields, for [member.PolicyTxn].
	Policy map[string]any
	// Changes describe the differences from the ledger, without secrets.
	Changes  []api.ConfigurationChange
	Warnings []string
	// Ignored has those warnings that name something in the configuration that will not be in effect.
	Ignored []string
	// HasOnlyRevokedKeys means that cosign-key lists nothing else, so the site keeps keys that the text omits.
	HasOnlyRevokedKeys bool

	site          *site.Snapshot
	file          FileChange
	before, after *config.Config // before is empty if it owns no setting
}

// NewPlan compares the new file with the ledger. A key that neither file sets keeps its value, which the founders may
// have taken from another file. isLate marks an old file that may never have been the site's, so its keys do not count.
// An error means that the new file is invalid for this site.
func NewPlan(s *site.Snapshot, file FileChange, isLate bool) (*Plan, error) {
	p := &Plan{Settings: s.Settings, Policy: map[string]any{}, site: s, file: file, before: file.Before, after: file.After}
	if isLate {
		p.before = new(config.Config)
	}
	p.Overrides = file.Remaining(s.Configuration.Overrides, s.Settings.Release)
	p.Settings.ReleaseFailure = condition.Condition{} // the new revision tries again
	p.Settings.PendingPolicy = nil
	p.planUsers()
	p.planNodes()
	err := errors.Join(p.planPolicy(), p.planSigningKeys(), p.planUpgrade())
	return p, err
}

// Txn returns the transaction that carries out the plan. Its errors are those of [roles.ChangePolicy].
func (p *Plan) Txn(secrets *member.Secrets) (txn decisions.Txn, err error) {
	view := p.site.View
	if len(p.Policy) > 0 {
		if txn, err = member.PolicyTxn(view, p.Policy); err != nil {
			return txn, err
		}
	}
	if p.owns(roles.OverrideValues) && !hasOverride(p.Overrides, roles.OverrideValues) {
		p.Settings.Values, txn, err = secrets.PlanValues(p.site, txn, p.Settings.Release, p.after.Applications.Values)
		if err != nil {
			return txn, err
		}
	}
	settings, err := roles.EncodeRecord(p.Settings)
	if err != nil {
		return txn, err
	}
	return p.Users.AddTo(view, txn.If(roles.KeySettings, view.IndexOf(roles.KeySettings)).Set(roles.KeySettings, settings))
}

// NextPolicy returns the site's policy once the plan is in effect. Call it before [Plan.DeferPolicy]. Its errors are
// those of [roles.ChangePolicy].
func (p *Plan) NextPolicy() (roles.Policy, error) {
	if len(p.Policy) == 0 {
		return p.site.State.Policy, nil
	}
	record, err := member.ChangedPolicy(p.site.View, p.Policy)
	if err != nil {
		return roles.Policy{}, err
	}
	return roles.ParsePolicy(record)
}

// interruptingFields are the fields of the policy whose change restarts K3s or changes roles, by key.
var interruptingFields = map[string]string{"p2p.masters": "master_nodes", "p2p.auto.ha.enable": "ha", "kubevip.eip": "vip"}

// Interrupts reports whether the plan changes the policy in a way that can interrupt the application.
func (p *Plan) Interrupts() bool {
	return slices.ContainsFunc(p.Changes, func(c api.ConfigurationChange) bool {
		field := interruptingFields[c.Key]
		return field == "vip" || (field != "" && p.site.State.Policy.Kubernetes)
	})
}

// DeferPolicy leaves those changes to the [Controller]. Its errors are those of [roles.ChangePolicy].
func (p *Plan) DeferPolicy() error {
	if _, err := member.PolicyTxn(p.site.View, p.Policy); err != nil {
		return err
	}
	p.Settings.PendingPolicy = map[string]any{}
	for _, field := range interruptingFields {
		if value, changes := p.Policy[field]; changes {
			p.Settings.PendingPolicy[field] = value
			delete(p.Policy, field)
		}
	}
	if p.Policy["witness"] == "" { // two masters keep their witness until their number changes
		p.Settings.PendingPolicy["witness"] = ""
		delete(p.Policy, "witness")
	}
	return nil
}

// isPending reports whether an earlier revision has deferred a change of a key.
func (p *Plan) isPending(key string) bool {
	_, isPending := p.site.Settings.PendingPolicy[cmp.Or(interruptingFields[key], strings.TrimPrefix(key, "p2p."))]
	return isPending
}

// HasNewChanges reports whether the plan changes any key other than those that wait for the window.
func (p *Plan) HasNewChanges() bool {
	return slices.ContainsFunc(p.Changes, func(c api.ConfigurationChange) bool { return !p.isPending(c.Key) })
}

// owns reports whether the old or the new configuration, or a command, sets one of the keys.
func (p *Plan) owns(keys ...string) bool {
	return slices.ContainsFunc(keys, func(key string) bool {
		isInFile := !p.before.Origin(key).IsDefault() || !p.after.Origin(key).IsDefault()
		return isInFile || p.isPending(key) || hasOverride(p.site.Configuration.Overrides, key)
	})
}

func hasOverride(all []roles.Override, key string) bool {
	return slices.ContainsFunc(all, func(o roles.Override) bool { return o.Key == key })
}

// changes records the new value of a key if it differs, and reports whether it does.
func (p *Plan) changes(key string, current, next any) bool {
	was := fmt.Sprint(current)
	is := fmt.Sprint(next)
	if was != is {
		p.describe(key, cmp.Or(is, "none")+" instead of "+cmp.Or(was, "none"))
	}
	return was != is
}

// update gives a setting the new value of its key.
func update[T any](p *Plan, key string, setting *T, next T) {
	if p.owns(key) && p.changes(key, *setting, next) {
		*setting = next
	}
}

func (p *Plan) describe(key, text string) {
	p.Changes = append(p.Changes, api.ConfigurationChange{Key: key, Text: text})
}

func (p *Plan) warnf(format string, args ...any) {
	p.Warnings = append(p.Warnings, fmt.Sprintf(format, args...))
}

func (p *Plan) ignoref(format string, args ...any) {
	p.warnf(format, args...)
	p.Ignored = append(p.Ignored, fmt.Sprintf(format, args...))
}

func (p *Plan) planPolicy() error {
	current := p.site.State.Policy
	next := member.PolicyOf(p.after)
	was := current.Fields()
	is := next.Fields()
	for _, f := range []struct {
		field string
		keys  []string
	}{
		{"auto", []string{"p2p.auto.enable"}},
		{"dynamic_roles", []string{"p2p.dynamic_roles"}},
		{"join", []string{"p2p.join"}},
		{"replace_after", []string{"p2p.replace_after"}},
		{"failover_after", []string{"p2p.failover_after"}},
		{"witness", []string{"p2p.witness"}},
		{"vip", []string{"kubevip.eip", "kubevip.enable"}},
		{"kubernetes", []string{"k3s.enabled"}},
	} {
		if p.owns(f.keys...) && p.changes(f.keys[0], was[f.field], is[f.field]) {
			p.Policy[f.field] = is[f.field]
		}
	}
	if p.owns("p2p.masters", "p2p.auto.ha.master_nodes", "p2p.auto.ha.enable") {
		if p.changes("p2p.masters", current.MasterCount(), next.MasterCount()) {
			p.Policy["master_nodes"] = next.AdditionalMasters
		}
		if next.MasterCount() > current.MasterCount() && !p.file.IsFromFleet {
			p.warnf("a computer uses only the machines that it has pinned. Run `muster login` again on each, once all have joined")
		}
		if next.HA && !current.HA { // K3s cannot return from etcd to SQLite
			p.Policy["ha"] = true
			p.describe("p2p.auto.ha.enable", "the datastore moves from SQLite to etcd, which cannot be undone")
		}
	}
	if _, changes := p.Policy["vip"]; changes && next.VIP.IsValid() {
		p.Settings.VIPUnverified = true
		return p.checkVIP(next.VIP)
	}
	return nil
}

// checkVIP refuses an address that the site needs for something else. The masters' probe finds other devices.
func (p *Plan) checkVIP(address netip.Addr) error {
	state := p.site.State
	if owner, taken := state.AddressOwner(address); taken {
		return fmt.Errorf("kubevip.eip: %s is the mesh address of %s", address, state.Names[owner])
	}
	for _, m := range state.ActiveMembers() {
		if f, _ := p.site.Facts(m.ID); slices.Contains(f.LANAddresses(), address) {
			return fmt.Errorf("kubevip.eip: %s is the address of %s; choose an unused one", address, state.DisplayName(m.ID))
		}
	}
	if vip.IsGateway(address) {
		return fmt.Errorf("kubevip.eip: %s is the address of the site's router; choose an unused one", address)
	}
	return nil
}

func (p *Plan) planUpgrade() error {
	s := &p.Settings
	next := p.after.Upgrade
	s.Strategy.Soak = cmp.Or(s.Strategy.Soak, next.Strategy.Soak) // no founder has committed the settings
	update(p, "upgrade.window", &s.Window, next.Window)
	update(p, "upgrade.drain_timeout", &s.DrainTimeout, next.DrainTimeout)
	update(p, "upgrade.wait_for", &s.Gates, next.Gates)
	update(p, "upgrade.soak", &s.Strategy.Soak, next.Strategy.Soak)
	update(p, "upgrade.max_unavailable", &s.Strategy.MaxUnavailable, next.Strategy.MaxUnavailable)
	update(p, "upgrade.limit_rate", &s.Strategy.LimitRate, next.Strategy.LimitRate)
	action := map[bool]string{false: "halt", true: "undo"}
	undoes := next.Strategy.UndoOnFailure
	if p.owns("upgrade.on_failure") && p.changes("upgrade.on_failure", action[s.Strategy.UndoOnFailure], action[undoes]) {
		s.Strategy.UndoOnFailure = undoes
	}
	p.planRelease()
	if s.Follow != "" && s.Follow != config.FollowSiteResource && len(s.TrustedKeys()) == 0 {
		return errors.New("upgrade.follow: requires cosign-key, because automatic upgrades must be signed")
	}
	return nil
}

func (p *Plan) planRelease() {
	s := &p.Settings
	next := p.after.Upgrade
	switch {
	case !p.owns("upgrade.release", "upgrade.follow"):
	case p.file.omitsRelease() && s.Release != "":
		p.keepRelease()
	case s.Release == next.Release && hasOverride(p.Overrides, roles.OverrideRelease): // the file has caught up
		p.Overrides = slices.DeleteFunc(p.Overrides, ReleaseOverride("", "").IsSameEntry)
	case !hasOverride(p.Overrides, roles.OverrideRelease):
		isNew := p.changes("upgrade.release", s.Release, next.Release)
		// A new site that begins to follow a source keeps the bundle of its installation media.
		keepsMedia := next.Follow != "" && p.site.RolloutState.Application.Good.IsZero()
		hasNewSource := p.changes("upgrade.follow", s.Follow, next.Follow) && !keepsMedia
		if isNew || hasNewSource {
			s.SetRelease(next.Release)
		}
		s.Follow = next.Follow
	}
}

// keepRelease keeps the release that the site has last started, for a file without one. A release that has not started,
// such as a mistyped one, goes with its line.
func (p *Plan) keepRelease() {
	if hasOverride(p.Overrides, roles.OverrideRelease) {
		return
	}
	now := p.site.Rollout(time.Now())
	image, _ := now.RemainingRelease()
	if now.IsReleaseDue() {
		p.changes("upgrade.release", now.Release, cmp.Or(image.Version, image.Digest))
		p.Settings.SetRelease(Reference(image))
		p.KeepsTarget = true
	}
	if p.Settings.Release != "" {
		p.Overrides = append(p.Overrides, ReleaseOverride(p.Settings.Release, image.Version))
	}
}

func (p *Plan) planNodes() {
	current, next := p.Settings.Nodes.Strings(), p.after.Nodes.Strings()
	if p.owns("nodes") && !reflect.DeepEqual(p.Settings.Nodes, p.after.Nodes) && len(current)+len(next) > 0 {
		p.describe("nodes", config.DescribeListChange(current, next))
		p.Settings.Nodes = p.after.Nodes
	}
}

// planUsers leaves the users alone if p2p.users is omitted, because that is a likely mistake, and would lock everyone out.
func (p *Plan) planUsers() {
	current := CurrentUsers(p.site.View)
	listed := p.after.P2P.Users
	if listed == nil {
		p.Users = current
		if !p.before.Origin("p2p.users").IsDefault() && len(current) > 0 {
			p.warnf("p2p.users is omitted, so its users keep their access. To remove them, set `users: []`")
		}
		return
	}
	isOverridden := func(u config.RemoteUser) bool {
		return slices.ContainsFunc(p.Overrides, func(o roles.Override) bool { return o.User == roles.NodeID(u.Key) })
	}
	p.Users, p.Warnings = listedUsers(p.site.View, slices.DeleteFunc(slices.Clone(listed), isOverridden))
	for _, o := range p.Overrides {
		if user, exists := current[o.User]; exists {
			p.Users[o.User] = user
		}
	}
	for _, u := range current.List() {
		if _, stays := p.Users[roles.NodeID(u.Key)]; !stays {
			p.describe("p2p.users", u.Name+" removed; no undo restores that key")
		}
	}
	for _, u := range p.Users.List() {
		if id := roles.NodeID(u.Key); p.Users[id] != current[id] {
			p.describe("p2p.users", fmt.Sprintf("%s has the role %s (%s)", u.Name, u.Role, u.Key))
		}
	}
}

// planSigningKeys revokes the keys that have left the list. It never leaves the site without keys, because only
// `cosign: false` may turn verification off.
func (p *Plan) planSigningKeys() error {
	s := &p.Settings
	listed, off, err := staging.SigningKeys(p.after)
	if err != nil {
		return err
	}
	if p.changes("cosign", !s.Unverified, !off) {
		s.Unverified = off
	}
	var next []string
	for _, key := range listed {
		if slices.Contains(s.RevokedKeys, fingerprint(key)) {
			p.ignoref("cosign-key: the key %s was revoked, and is ignored", fingerprint(key))
		} else if !slices.Contains(next, key) {
			next = append(next, key)
		}
	}
	if len(next) == 0 {
		p.HasOnlyRevokedKeys = len(listed) > 0 && !off
		if len(s.TrustedKeys()) > 0 {
			p.warnf("cosign-key lists no usable key, so the site keeps its keys. To stop verifying, set `cosign: false`")
		}
		return nil
	}
	for _, key := range next {
		if !slices.Contains(s.SigningKeys, key) {
			p.describe("cosign-key", fingerprint(key)+" added")
		}
	}
	for _, key := range s.SigningKeys {
		if !slices.Contains(next, key) {
			s.RevokedKeys = append(slices.Clip(s.RevokedKeys), fingerprint(key))
			p.describe("cosign-key", fingerprint(key)+" revoked; no undo restores it")
		}
	}
	s.SigningKeys = next
	return nil
}

// fingerprint identifies a key of [staging.SigningKeys]. For a public key, it is the start of `sha256sum cosign.pub`.
func fingerprint(key string) string {
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte(strings.TrimSpace(key)+"\n")))
}
