package rescue

import (
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/p2p/relay"
)

const (
	// relayStateFile is in the run directory. The service rewrites it before each probe of the agent.
	relayStateFile     = "rescue-relay"
	relayStateLifetime = 3 * probeInterval
)

func (s Service) recordRelayState(listener *relay.Listener) {
	state := network.RelayStateOf(listener.Status())
	_ = durable.WriteFile(filepath.Join(s.RunDir, relayStateFile), []byte(state), 0o600) // the last one expires
}

// RelayState returns the state of the rescue service's relays, or "" if the service does not run.
func RelayState(runDir string) api.RelayState {
	path := filepath.Join(runDir, relayStateFile)
	if info, err := os.Stat(path); err != nil || time.Since(info.ModTime()).Abs() > relayStateLifetime {
		return ""
	}
	state, _ := os.ReadFile(path)
	return api.RelayState(state)
}
