package rollout

// Kind is the purpose of a restart. The zero value is not a kind.
type Kind string

const (
	// KindUpgrade reboots a node into the site's target image. The planner initiates it; nodes request the other kinds.
	KindUpgrade Kind = "upgrade"
	// KindReboot reboots a node at a user's request.
	KindReboot Kind = "reboot"
	// KindConfiguration applies a configuration, and restarts whatever reads it.
	KindConfiguration Kind = "configuration"
	// KindK3sRestart restarts K3s on a master, without a reboot.
	KindK3sRestart Kind = "k3s"
	// KindReassignment takes a node out of the cluster, so that it rejoins with another name or role.
	KindReassignment Kind = "reassignment"
)

// Subject is what a restart is for. The zero value is no restart.
type Subject struct {
	Kind Kind `json:"kind"`
	// ID identifies what the restart tries: an image digest or a configuration revision. It is empty if the restart
	// tries nothing new.
	ID string `json:"id,omitempty"`
}

// Reboot returns the subject of a reboot into the image with this digest, or into the running image if it is empty.
func Reboot(digest string) Subject { return Subject{KindReboot, digest} }

// Configuration returns the subject of a restart that applies the configuration with this ID.
func Configuration(id string) Subject { return Subject{KindConfiguration, id} }

// K3sRestart returns the subject of a restart of K3s.
func K3sRestart() Subject { return Subject{Kind: KindK3sRestart} }

// IsZero reports whether there is no subject.
func (s Subject) IsZero() bool { return s.Kind == "" }

// isRequested reports whether a node requested the restart, as opposed to a rollout.
func (s Subject) isRequested() bool { return !s.IsZero() && s.Kind != KindUpgrade }
