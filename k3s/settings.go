package k3s

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/skew"
)

// settingsFile, in RunDir, records the settings with which K3s was started. Like the process, it does not survive a
// reboot.
const settingsFile = "k3s.settings"

// startConfig holds the settings that K3s reads only at startup. Those that may contain secrets are hashed.
type startConfig struct {
	// SettingsHash covers the settings that the user can change.
	SettingsHash string `json:"settings_hash"`
	// AgentTokenHash identifies the agent token that a server accepts. It is empty on agents.
	AgentTokenHash string `json:"agent_token_hash"`
	Epoch          uint64 `json:"token_epoch"` // the latest Spec.TokenEpoch with that token
	Address        string `json:"address"`     // Spec.NodeIP
	Version        string `json:"k3s_version"`
	// SANs are the names that the site's policy adds to a server's certificate. They can change at any time.
	SANs   string `json:"sans"`
	Mirror string `json:"mirror"` // Spec.Mirror
}

func (s Spec) startConfig(version string) (startConfig, error) {
	text, err := json.Marshal(struct {
		Role                                Role
		Args                                []string
		Env                                 map[string]string
		Registry                            bool
		Datastore, FlannelInterface, NodeIP string
		Trusted, Files                      string `json:",omitempty"`
		PodSecurity                         bool   `json:",omitempty"`
	}{
		s.Role, flags.StartupArgs(s.Args), s.Env, s.EmbeddedRegistry,
		s.DatastoreEndpoint, s.FlannelInterface, s.NodeIP.String(), s.CABundleHash, s.FilesDigest, s.PodSecurity,
	})
	if err != nil {
		return startConfig{}, fmt.Errorf("compare K3s's settings: %w", err)
	}
	cfg := startConfig{SettingsHash: hashOf(text), Address: s.NodeIP.String(), Version: version, Mirror: s.Mirror}
	if s.Role == Server {
		cfg.AgentTokenHash, cfg.Epoch = hashOf([]byte(s.AgentToken)), s.TokenEpoch
		cfg.SANs = strings.Join(s.listFlags()["tls-san"], ",")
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
	if l.Address == "" || l.Address == wanted.Address {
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
		l.reconfigured = l.SettingsHash != wanted.SettingsHash
	}
	if reason = l.restartReason(wanted); !reason.IsZero() || l.Epoch == wanted.Epoch {
		return false, reason, nil
	}
	// The epoch changed but the token did not, so record the new epoch without a restart.
	wanted.SettingsHash, wanted.Address, wanted.Version, wanted.SANs = l.SettingsHash, l.Address, l.Version, l.SANs
	wanted.Mirror = l.Mirror
	return false, condition.Condition{}, l.save(wanted)
}

// restartReason returns the first difference from wanted that needs a restart.
func (l *lastStart) restartReason(wanted startConfig) condition.Condition {
	versionChanged := l.Version != "" && l.Version != wanted.Version
	isAgent := wanted.AgentTokenHash == "" // a server has data, which not every version can read
	from, to := skew.Parse(l.Version), skew.Parse(wanted.Version)
	isSupportedUpgrade := from.Before(to) && !skew.Skips(from, to)
	switch {
	case versionChanged && (isAgent || isSupportedUpgrade):
		return condition.TypeRestartPending.Pending("Switching to K3s {version} requires a restart of K3s.",
			"version", wanted.Version)
	case l.reconfigured && l.SettingsHash != wanted.SettingsHash:
		return condition.K3sConfigChanged.New()
	case !l.addressChangedAt.IsZero() && time.Since(l.addressChangedAt) >= addressChangeDelay:
		return condition.TypeRestartPending.Pending("This node's new address requires a restart of K3s.")
	case wanted.SANs != "" && l.SANs != wanted.SANs, wanted.Mirror != "" && l.Mirror != wanted.Mirror:
		return condition.K3sConfigChanged.New()
	case l.AgentTokenHash != wanted.AgentTokenHash:
		return condition.TypeRestartPending.Pending("The new agent token requires a restart of K3s.")
	}
	return condition.Condition{}
}

func (l *lastStart) load() (startConfig, error) {
	text, err := os.ReadFile(l.path)
	if err != nil {
		return startConfig{}, err
	}
	var cfg startConfig
	err = json.Unmarshal(text, &cfg)
	return cfg, err
}

// save records the configuration with which K3s was started. It updates the in-memory copy even if the write fails,
// since K3s would otherwise be restarted repeatedly.
func (l *lastStart) save(cfg startConfig) error {
	l.startConfig, l.reconfigured, l.addressChangedAt = cfg, false, time.Time{}
	err := os.MkdirAll(filepath.Dir(l.path), 0o755)
	if err == nil {
		err = durable.WriteJSON(l.path, cfg)
	}
	if err != nil {
		return fmt.Errorf("save K3s's settings: %w", err)
	}
	return nil
}
