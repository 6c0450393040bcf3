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
	// Heard is the last revision of each origin that gave a target: a tag, a resource in Kubernetes, the command line.
	Heard map[string]string `json:"heard,omitempty"`
	// Follow is the tag that the site follows, if it does.
	Follow Follow `json:"follow,omitzero"`
	// Past are the targets until now, the present one last.
	Past []Past `json:"past,omitempty"`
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
	Holds map[string]Held `json:"holds,omitempty"`
	// Quarantine are the images that did not do on some hardware.
	Quarantine []Misfit `json:"quarantine,omitempty"`
	// Halted says why the rollout has stopped by itself, "" while it goes on.
	Halted string `json:"halted,omitempty"`
	// HaltedBy is the ID of the node that caused the halt. It is empty if several did.
	HaltedBy string `json:"halted_by,omitempty"`
	// Undo says that the machines that run the target go back to what they ran before.
	Undo bool `json:"undo,omitempty"`
}

// Past is a target that somebody gave the site.
type Past struct {
	Image
	Origin string `json:"origin"`
	// At is the time on the wall where it was given.
	At time.Time `json:"at"`
}

// Kind is what a machine has its turn for.
type Kind string

const (
	ForTarget  Kind = ""        // it restarts into the site's image
	ForRestart Kind = "restart" // somebody asked this machine to restart
	ForK3s     Kind = "k3s"     // K3s restarts on a master, and its machine does not
	// ForConfiguration tries another configuration, with a restart of whatever reads it.
	ForConfiguration Kind = "configuration"
)

// Lease is the permission to disrupt the site. While it lasts, its holder counts as away.
type Lease struct {
	// Fence numbers the leases of a site: a holder that was cut off does not take another one for its own.
	Fence uint64 `json:"fence"`
	Kind  Kind   `json:"kind,omitempty"`
	// Image is the one that the restart tries, the zero value for the one that runs. Of a configuration it has the revision
	// as its digest.
	Image Image `json:"image,omitzero"`
	// Begun says that there is no way back: the holder has committed that it restarts.
	Begun bool `json:"begun,omitempty"`
}

func (l Lease) equal(other Lease) bool { return reflect.DeepEqual(l, other) }

// Failure is an image, or a configuration, that a machine did not stay with.
type Failure struct {
	Kind   Kind   `json:"kind"`
	Digest string `json:"digest"`
	On     string `json:"on"` // the machine's ID
}

// Failure returns the recorded failure of an image or a configuration, or the zero value if there is none.
func (s State) Failure(kind Kind, digest string) Failure {
	for _, f := range s.Failures {
		if f.Kind == kind && f.Digest == digest {
			return f
		}
	}
	return Failure{}
}

// Held says why a machine, or the site, does not move, and until when; the zero time is until somebody resumes it.
type Held struct {
	Reason string    `json:"reason"`
	Until  time.Time `json:"until,omitzero"`
}

// Misfit is an image that machines of a model did not stay with.
type Misfit struct {
	Digest string `json:"digest"`
	Model  string `json:"model"`
	Reason string `json:"reason"`
	On     string `json:"on"` // ID of the node that reported it
}

func (s State) clone() State {
	s.Heard, s.Leases = maps.Clone(s.Heard), maps.Clone(s.Leases)
	s.Holds, s.Quarantine = maps.Clone(s.Holds), slices.Clone(s.Quarantine)
	s.Past, s.Failures = slices.Clone(s.Past), slices.Clone(s.Failures)
	return s
}

// set is m[key] = value, for a map that may be nil.
func set[M ~map[K]V, K comparable, V any](m *M, key K, value V) {
	if *m == nil {
		*m = M{}
	}
	(*m)[key] = value
}

// Source returns where an image is to be had that was once the site's target, "" if it never was.
func (s State) Source(digest string) string { return s.given(digest).Source }

// given returns the target that machines with an image of this digest run, the zero value if there was none.
func (s State) given(digest string) Image {
	for _, image := range []Image{s.Target.Image, s.Target.Via} {
		if image.Is(digest) {
			return image
		}
	}
	for _, past := range slices.Backward(s.Past) {
		if past.Is(digest) {
			return past.Image
		}
	}
	return Image{}
}
