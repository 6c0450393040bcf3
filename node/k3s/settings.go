package k3s

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/k3s/release"
)

// settingsFile, in RunDir, says with what K3s was started. It ends with the boot,
// and so does K3s.
const settingsFile = "k3s.settings"

// startedWith is what K3s reads when it starts and never again: hashes, as all of
// it may hold secrets.
type startedWith struct {
	// settings are what a person can change: everything that K3s is told beside the
	// site's own decisions.
	settings string
	// agentToken is what a server lets agents in by; empty on agents.
	agentToken string
	epoch      uint64 // Spec.TokenEpoch, the last under which it is that token
	address    string // Spec.NodeIP
	version    string // of its program
}

func (s Spec) startsWith(version string) (startedWith, error) {
	text, err := json.Marshal(struct {
		Role                                Role
		Args                                []string
		Env                                 map[string]string
		ReplaceArgs, Registry               bool
		TLSSANs                             []string
		Datastore, FlannelInterface, NodeIP string
		Trusted                             string `json:",omitempty"`
	}{
		s.Role, s.Args, s.Env, s.ReplaceArgs, s.EmbeddedRegistry,
		s.TLSSANs, s.DatastoreEndpoint, s.FlannelInterface, s.NodeIP.String(), s.Trusted,
	})
	if err != nil {
		return startedWith{}, fmt.Errorf("compare K3s's settings: %w", err)
	}
	w := startedWith{settings: hashOf(text), address: s.NodeIP.String(), version: version}
	if s.Role == Server {
		w.agentToken, w.epoch = hashOf([]byte(s.AgentToken)), s.TokenEpoch
	}
	return w, nil
}

func hashOf(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}

// lastStart is with what K3s was started last, as far as this agent knows.
type lastStart struct {
	startedWith
	path string // where it is noted for the next agent
	// compared is set once it was looked at what an earlier agent left running, and reconfigured while that may have been
	// other settings than a person's present ones.
	compared, reconfigured bool
	moved                  time.Time // since when the node has another address; the zero time while it has that one
}

// movedFor is for how long a node has to have another address before K3s restarts for it: a switch takes minutes to
// start, and the card behind it may lose its address meanwhile.
const movedFor = 10 * time.Minute

// renew compares what K3s runs with to what it is to be started with. why says what
// it can only have by a restart: another program, other settings than those with which an earlier agent
// started it, or another agent token. starts is set when K3s does not run, so that what
// it is about to be started with has to be noted.
//
// Other settings that change later wait for the agent's next start: the configuration
// is read then. An address changes by itself, where Kubernetes is not on the mesh.
func (l *lastStart) renew(wanted startedWith, running func() (bool, error)) (starts bool, why string, err error) {
	if l.address == "" || l.address == wanted.address {
		l.moved = time.Time{}
	} else if l.moved.IsZero() {
		l.moved = time.Now()
	}
	if wanted == l.startedWith {
		return false, "", nil
	}
	on, err := running()
	if err != nil {
		return false, "", err
	}
	first := !l.compared
	l.compared = true
	if !on {
		return true, "", nil
	}
	if first {
		if l.startedWith, err = l.noted(); err != nil {
			return true, "", nil // the note was not written, or is damaged: what K3s runs with counts from now on
		}
		l.reconfigured = l.settings != wanted.settings
	}
	switch {
	case l.version != "" && l.version != wanted.version && (wanted.agentToken == "" || // else it has data
		release.Older(l.version, wanted.version) && release.Hurdle(l.version, wanted.version) == ""):
		return false, "K3s " + wanted.version + " takes its place", nil
	case l.reconfigured && l.settings != wanted.settings:
		return false, "its configuration has changed", nil
	case !l.moved.IsZero() && time.Since(l.moved) >= movedFor:
		return false, "this node's address has changed", nil
	case l.agentToken != wanted.agentToken: // K3s lets agents in by another one
		return false, "the agent token was replaced", nil
	case l.epoch == wanted.epoch:
		return false, "", nil
	}
	// The same token, in the next epoch too.
	wanted.settings, wanted.address, wanted.version = l.settings, l.address, l.version
	return false, "", l.note(wanted)
}

func (l *lastStart) noted() (startedWith, error) {
	text, err := os.ReadFile(l.path)
	if err != nil {
		return startedWith{}, err
	}
	lines := strings.Split(string(text), "\n")
	if len(lines) != 6 {
		return startedWith{}, fmt.Errorf("%s is damaged", l.path)
	}
	epoch, err := strconv.ParseUint(lines[2], 10, 64)
	return startedWith{lines[0], lines[1], epoch, lines[3], lines[4]}, err
}

// note says with what K3s was started. It counts even where it cannot be written:
// K3s would else be restarted again and again.
func (l *lastStart) note(w startedWith) error {
	l.startedWith, l.reconfigured, l.moved = w, false, time.Time{}
	if err := os.MkdirAll(filepath.Dir(l.path), 0o755); err != nil {
		return fmt.Errorf("note K3s's settings: %w", err)
	}
	text := fmt.Sprintf("%s\n%s\n%d\n%s\n%s\n", w.settings, w.agentToken, w.epoch, w.address, w.version)
	if err := durable.WriteFile(l.path, []byte(text), 0o600); err != nil {
		return fmt.Errorf("note K3s's settings: %w", err)
	}
	return nil
}
