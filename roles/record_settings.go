package roles

import (
	"fmt"
	"slices"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

// KeySettings is the key of the site's Settings.
const KeySettings = "settings"

// Settings are the keys of the cloud-config that, like the [Policy], take effect for the whole site as soon as they are
// committed. A founder writes the record once. After that it changes only together with the [Configuration], so no
// node's own files affect it.
type Settings struct {
	// CreatedAt is the wall-clock time at which the founder wrote the record, for display only.
	CreatedAt time.Time `json:"created_at,omitzero"`
	// Nodes is the table of nodes.
	Nodes NodeTable `json:"nodes,omitempty"`
	// Window is upgrade.window.
	Window rollout.Window `json:"window"`
	// DrainTimeout is upgrade.drain_timeout, in nanoseconds.
	DrainTimeout rollout.DrainTimeout `json:"drain_timeout,omitempty"`
	Strategy     rollout.Strategy     `json:"strategy,omitzero"`
	// Gates is upgrade.wait_for.
	Gates rollout.Gates `json:"gates,omitempty"`
	// PendingPolicy holds the fields of the [Policy] whose change waits for the window, in the form of [ChangePolicy].
	PendingPolicy map[string]any `json:"pending_policy,omitempty"`
	// VIPUnverified is set by a change of the virtual IP, until the Kubernetes API has answered there once.
	VIPUnverified bool `json:"vip_unverified,omitempty"`
	// Release is upgrade.release, and Follow is upgrade.follow. At most one is set.
	Release string `json:"release,omitempty"`
	Follow  string `json:"follow,omitempty"`
	// ReleaseSerial counts the changes of Release, so that a return to an earlier one starts it again.
	ReleaseSerial uint64 `json:"release_serial,omitempty"`
	// ReleaseIsBundle is what was known of Release when it was committed.
	ReleaseIsBundle bool `json:"release_is_bundle,omitempty"`
	// ReleaseFailure is why the coordinator cannot start a release, after several attempts. FailedStart identifies them.
	ReleaseFailure condition.Condition `json:"release_failure,omitzero"`
	FailedStart    string              `json:"failed_start,omitempty"`
	// Values is the ID of applications.values ([SecretValues]), or "" if there are none.
	Values string `json:"values,omitempty"`

	// SigningKeys are the PEM public keys and keyless policies of cosign-key. They are kept while Unverified, which is
	// `cosign: false`, is set.
	SigningKeys []string `json:"signing_keys,omitempty"`
	Unverified  bool     `json:"unverified,omitempty"`
	// RevokedKeys are the fingerprints of all keys that have left SigningKeys.
	RevokedKeys []string `json:"revoked_keys,omitempty"`
}

// SetRelease makes a release due, even if it is the current one.
func (s *Settings) SetRelease(reference string) {
	s.Release = reference
	s.ReleaseIsBundle = false
	s.ReleaseFailure = condition.Condition{}
	s.ReleaseSerial++
}

// TrustedKeys returns the keys one of which must have signed an image, or nil if no signature is required.
func (s Settings) TrustedKeys() []string {
	if s.Unverified {
		return nil
	}
	return s.SigningKeys
}

func checkSettings(c change[Settings]) error {
	for _, fingerprint := range c.old.RevokedKeys {
		if !slices.Contains(c.new.RevokedKeys, fingerprint) {
			return fmt.Errorf("the signing key %s stays revoked", fingerprint)
		}
	}
	return nil
}

func loadSettings(s *State, _ Entry, r *Settings) { s.Table = r.Nodes }
