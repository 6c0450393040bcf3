package rollout

import (
	"maps"
	"reflect"
	"slices"
	"time"
)

// State is what a site has decided about its operating system, and about who may restart. It is one record of the ledger
// and only changed by compare-and-set, so a decision that was made from an older one changes nothing.
type State struct {
	Target Target `json:"target"`
	// OriginRevisions is the last revision of each origin that gave a target: a tag, a resource in Kubernetes, the command line.
	OriginRevisions map[string]string `json:"heard,omitempty"`
	// Followed is the tag that the site follows, if it does.
	Followed TagState `json:"follow,omitzero"`
	// History are the targets until now, the present one last.
	History []HistoryEntry `json:"past,omitempty"`
	// Staged says that the first image on the way to the target lies on every machine that can have it.
	// Nobody restarts before.
	Staged bool `json:"staged,omitempty"`

	// Leases are the machines that have their turn, by their IDs: they restart, or are about to.
	Leases map[string]Lease `json:"leases,omitempty"`
	// Fence is that of the last lease.
	Fence uint64 `json:"fence,omitempty"`
	// Failures are the images and configurations that nodes rolled back from outside of a rollout. Other nodes do not
	// try them.
	Failures []Failure `json:"failures,omitempty"`

	// Holds are the machines that a person, or an idle turn, keeps from moving, by their IDs. The one of ""
	// holds the whole site.
	Holds map[string]HoldInfo `json:"holds,omitempty"`
	// Quarantine are the images that did not do on some hardware.
	Quarantine []QuarantineEntry `json:"quarantine,omitempty"`
	// HaltReason says why the rollout has stopped by itself, "" while it goes on.
	HaltReason string `json:"halted,omitempty"`
	// HaltedBy is the ID of the node that caused the halt. It is empty if several did.
	HaltedBy string `json:"halted_by,omitempty"`
	// Undo says that the machines that run the target go back to what they ran before.
	Undo bool `json:"undo,omitempty"`
}

// HistoryEntry is a target that somebody gave the site.
type HistoryEntry struct {
	Image
	Origin string `json:"origin"`
	// At is the time on the wall where it was given.
	At time.Time `json:"at"`
}

// LeaseKind is what a machine has its turn for.
type LeaseKind string

const (
	KindUpgrade    LeaseKind = ""        // it restarts into the site's image
	KindReboot     LeaseKind = "restart" // somebody asked this machine to restart
	KindK3sRestart LeaseKind = "k3s"     // K3s restarts on a master, and its machine does not
	// KindConfiguration tries another configuration, with a restart of whatever reads it.
	KindConfiguration LeaseKind = "configuration"
)

// Lease is the permission to disrupt the site. While it lasts, its holder counts as away.
type Lease struct {
	// Fence numbers the leases of a site: a holder that was cut off does not take another one for its own.
	Fence uint64    `json:"fence"`
	Kind  LeaseKind `json:"kind,omitempty"`
	// Image is the one that the restart tries, the zero value for the one that runs. Of a configuration it has the revision
	// as its digest.
	Image Image `json:"image,omitzero"`
	// Started says that there is no way back: the holder has committed that it restarts.
	Started bool `json:"begun,omitempty"`
}

func (l Lease) equal(other Lease) bool { return reflect.DeepEqual(l, other) }

// Failure is an image, or a configuration, that a machine did not stay with.
type Failure struct {
	Kind   LeaseKind `json:"kind"`
	Digest string    `json:"digest"`
	Node   string    `json:"on"` // the machine's ID
}

// Failure returns the recorded failure of an image or a configuration, or the zero value if there is none.
func (s State) Failure(kind LeaseKind, digest string) Failure {
	for _, f := range s.Failures {
		if f.Kind == kind && f.Digest == digest {
			return f
		}
	}
	return Failure{}
}

// HoldInfo says why a machine, or the site, does not move, and until when; the zero time is until somebody resumes it.
type HoldInfo struct {
	Reason string    `json:"reason"`
	Until  time.Time `json:"until,omitzero"`
}

// QuarantineEntry is an image that machines of a model did not stay with.
type QuarantineEntry struct {
	Digest string `json:"digest"`
	Model  string `json:"model"`
	Reason string `json:"reason"`
	Node   string `json:"on"` // ID of the node that reported it
}

func (s State) clone() State {
	s.OriginRevisions, s.Leases = maps.Clone(s.OriginRevisions), maps.Clone(s.Leases)
	s.Holds, s.Quarantine = maps.Clone(s.Holds), slices.Clone(s.Quarantine)
	s.History, s.Failures = slices.Clone(s.History), slices.Clone(s.Failures)
	return s
}

// setKey is m[key] = value, for a map that may be nil.
func setKey[M ~map[K]V, K comparable, V any](m *M, key K, value V) {
	if *m == nil {
		*m = M{}
	}
	(*m)[key] = value
}

// Source returns where an image is to be had that was once the site's target, "" if it never was.
func (s State) Source(digest string) string { return s.findImage(digest).Source }

// findImage returns the target that machines with an image of this digest run, the zero value if there was none.
func (s State) findImage(digest string) Image {
	for _, image := range []Image{s.Target.Image, s.Target.Intermediate} {
		if image.Matches(digest) {
			return image
		}
	}
	for _, entry := range slices.Backward(s.History) {
		if entry.Matches(digest) {
			return entry.Image
		}
	}
	return Image{}
}
