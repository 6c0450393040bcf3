package machine

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/diskcrypt"
)

// IsDataMissing reports whether muster-init replaced the persistent partition with in-memory storage.
func IsDataMissing(runDir string) bool {
	_, err := os.Stat(filepath.Join(runDir, "no-persistent"))
	return err == nil
}

// DataMissingReason returns muster-init's reason for [IsDataMissing].
func DataMissingReason(runDir string) string {
	text, _ := os.ReadFile(filepath.Join(runDir, "no-persistent"))
	return cmp.Or(sanitize.Line(string(text)), "it is not mounted")
}

// agentProbeTimeout is how long the agent may take to respond to the rescue service.
const agentProbeTimeout = 10 * time.Second

// Rescue implements [rescue.Machine].
type Rescue struct{ RunDir string }

// Status says why the machine is in rescue mode.
func (m Rescue) Status() api.Rescue {
	line, parameters := KernelCommandLine()
	_, isLastResort := parameters["muster.last_resort"]
	reason, isLocked := diskcrypt.LockedReason(OEMDir)
	switch {
	case line.Slot != boot.SlotRecovery && IsDataMissing(m.RunDir):
		return api.Rescue{
			State: api.RescueAgentDown, Reason: "The data partition is not in use: " + DataMissingReason(m.RunDir) + ".",
		}
	case line.Slot != boot.SlotRecovery:
		if err := rescue.LastError(m.RunDir); err != nil {
			return api.Rescue{State: api.RescueAgentDown, Reason: fmt.Sprintf("The agent exited: %v.", err)}
		}
		return api.Rescue{State: api.RescueAgentDown, Reason: "The agent stopped responding, and left no error."}
	case isLocked:
		return api.Rescue{State: api.RescueLocked, Reason: "The disk is locked: " + reason + "."}
	case diskcrypt.NewSecrets(OEMDir).IsLocked():
		return api.Rescue{State: api.RescueLocked, Reason: "The disk is locked."}
	case isLastResort:
		return api.Rescue{State: api.RescueRecovery, Reason: "Neither slot boots."}
	}
	return api.Rescue{State: api.RescueRecovery, Reason: "The recovery system was selected for this boot."}
}

// AgentResponds reports whether the local agent answers a status request.
func (m Rescue) AgentResponds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, agentProbeTimeout)
	defer cancel()
	client := api.NewClient(m.RunDir)
	defer client.Close()
	_, err := api.Call(ctx, client, api.GetStatus, nil)
	return err == nil
}

// KernelCommandLine returns the kernel's command line. line is zero unless muster-init booted the machine.
func KernelCommandLine() (line boot.CommandLine, parameters map[string]string) {
	text, _ := os.ReadFile("/proc/cmdline")
	line, _ = boot.ParseCommandLine(string(text))
	return line, boot.Parameters(string(text))
}
