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

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/release"
)

// settingsFile, in RunDir, records the settings with which K3s was started. Like the process, it does not survive a
// reboot.
const settingsFile = "k3s.settings"

// startConfig holds the settings that K3s reads only at startup. Those that may contain secrets are hashed.
type startConfig struct {
	// settingsHash covers the settings that the user can change.
	settingsHash string
	// agentTokenHash identifies the agent token that a server accepts. It is empty on agents.
	agentTokenHash string
	epoch          uint64 // the latest Spec.TokenEpoch with that token
	address        string // Spec.NodeIP
	version        string // of the K3s binary
	// sans are the names that the site's policy adds to a server's certificate. They can change at any time.
	sans   string
	mirror string // Spec.Mirror
}

func (s Spec) startConfig(version string) (startConfig, error) {
	text, err := json.Marshal(struct {
		Role                                Role
		Args                                []string
		Env                                 map[string]string
		ReplaceArgs, Registry               bool
		Datastore, FlannelInterface, NodeIP string
		Trusted, Files                      string `json:",omitempty"`
	}{
		s.Role, flags.StartupArgs(s.Args), s.Env, s.ReplaceArgs, s.EmbeddedRegistry,
		s.DatastoreEndpoint, s.FlannelInterface, s.NodeIP.String(), s.CABundleHash, s.FilesDigest,
	})
	if err != nil {
		return startConfig{}, fmt.Errorf("compare K3s's settings: %w", err)
	}
	cfg := startConfig{settingsHash: hashOf(text), address: s.NodeIP.String(), version: version, mirror: s.Mirror}
	if s.Role == Server {
		cfg.agentTokenHash, cfg.epoch = hashOf([]byte(s.AgentToken)), s.TokenEpoch
		cfg.sans = strings.Join(s.listFlags()["tls-san"], ",")
	}
	return cfg, nil
}

func hashOf(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}

// lastStart is the configuration with which K3s was last started, as far as this agent knows.
type lastStart struct {
	startConfig
	path string // persists it across agent restarts
	// compared is set once a K3s left by an earlier agent has been checked. reconfigured is set while that K3s may have
	// outdated user settings.
	compared, reconfigured bool
	addressChangedAt       time.Time // zero while the node's address is unchanged
}

// addressChangeDelay is how long the node must have a different address before K3s restarts. A switch takes minutes to
// boot, and the NIC may lose its address in the meantime.
const addressChangeDelay = 10 * time.Minute

// compare compares the running K3s with the wanted configuration. starts is set if K3s is not running, so that the
// caller must save the configuration. reason is a change that needs a restart.
//
// Changed settings apply only if an earlier agent started K3s, because the agent reads its configuration at startup.
// The address can change at any time if Kubernetes does not use the mesh.
func (l *lastStart) compare(
	wanted startConfig, running func() (bool, error),
) (starts bool, reason condition.Condition, err error) {
	if l.address == "" || l.address == wanted.address {
		l.addressChangedAt = time.Time{}
	} else if l.addressChangedAt.IsZero() {
		l.addressChangedAt = time.Now()
	}
	if wanted == l.startConfig {
		return false, condition.Condition{}, nil
	}
	isRunning, err := running()
	if err != nil {
		return false, condition.Condition{}, err
	}
	first := !l.compared
	l.compared = true
	if !isRunning {
		return true, condition.Condition{}, nil
	}
	if first {
		if l.startConfig, err = l.load(); err != nil {
			return true, condition.Condition{}, nil // the file is missing or damaged, so assume that K3s is current
		}
		l.reconfigured = l.settingsHash != wanted.settingsHash
	}
	if reason = l.restartReason(wanted); !reason.IsZero() || l.epoch == wanted.epoch {
		return false, reason, nil
	}
	// The epoch changed but the token did not, so record the new epoch without a restart.
	wanted.settingsHash, wanted.address, wanted.version, wanted.sans = l.settingsHash, l.address, l.version, l.sans
	wanted.mirror = l.mirror
	return false, condition.Condition{}, l.save(wanted)
}

// restartReason returns the first difference from wanted that needs a restart.
func (l *lastStart) restartReason(wanted startConfig) condition.Condition {
	versionChanged := l.version != "" && l.version != wanted.version
	isAgent := wanted.agentTokenHash == "" // a server has data, which not every version can read
	isSupportedUpgrade := release.IsOlder(l.version, wanted.version) &&
		release.CheckVersionSkew(l.version, wanted.version) == nil
	switch {
	case versionChanged && (isAgent || isSupportedUpgrade):
		return condition.K3sVersionChanged.New("version", wanted.version)
	case l.reconfigured && l.settingsHash != wanted.settingsHash:
		return condition.K3sConfigChanged.New()
	case !l.addressChangedAt.IsZero() && time.Since(l.addressChangedAt) >= addressChangeDelay:
		return condition.K3sAddressChanged.New()
	case wanted.sans != "" && l.sans != wanted.sans, wanted.mirror != "" && l.mirror != wanted.mirror:
		return condition.K3sConfigChanged.New()
	case l.agentTokenHash != wanted.agentTokenHash:
		return condition.K3sAgentTokenChanged.New()
	}
	return condition.Condition{}
}

func (l *lastStart) load() (startConfig, error) {
	text, err := os.ReadFile(l.path)
	if err != nil {
		return startConfig{}, err
	}
	lines := strings.Split(string(text), "\n")
	if len(lines) != 8 {
		return startConfig{}, fmt.Errorf("%s is corrupt", l.path)
	}
	epoch, err := strconv.ParseUint(lines[2], 10, 64)
	return startConfig{lines[0], lines[1], epoch, lines[3], lines[4], lines[5], lines[6]}, err
}

// save records the configuration with which K3s was started. It updates the in-memory copy even if the write fails,
// since K3s would otherwise be restarted repeatedly.
func (l *lastStart) save(cfg startConfig) error {
	l.startConfig, l.reconfigured, l.addressChangedAt = cfg, false, time.Time{}
	if err := os.MkdirAll(filepath.Dir(l.path), 0o755); err != nil {
		return fmt.Errorf("save K3s's settings: %w", err)
	}
	text := fmt.Sprintf("%s\n%s\n%d\n%s\n%s\n%s\n%s\n",
		cfg.settingsHash, cfg.agentTokenHash, cfg.epoch, cfg.address, cfg.version, cfg.sans, cfg.mirror)
	if err := durable.WriteFile(l.path, []byte(text), 0o600); err != nil {
		return fmt.Errorf("save K3s's settings: %w", err)
	}
	return nil
}
