package internal

import (
	"context"
	"fmt"
	"log/slog"
	"os"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/node/controller/network"
	"github.com/muster-edge/muster/node/rescue"
	"github.com/muster-edge/muster/node/screen"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

func newScreenCommand() *cobra.Command {
	return cmdutil.AllowRunDir(&cobra.Command{
		Use: "screen", Args: cobra.NoArgs,
		Short: "Show the machine's state above the login prompts (run by muster-screen.service)",
		RunE: func(c *cobra.Command, _ []string) error {
			log := slog.New(slog.NewTextHandler(c.ErrOrStderr(), nil))
			m := screenMachine{runDir: cmdutil.RunDir(c), agent: api.NewClient(cmdutil.RunDir(c))}
			defer m.agent.Close()
			service := screen.Service{
				Identity: screenIdentity(), Machine: m, Display: &screen.Getty{},
				Heartbeat: func() { cmdutil.NotifySystemd(log, daemon.SdNotifyWatchdog) },
			}
			return service.Run(c.Context())
		},
	})
}

// screenIdentity returns what is known about the machine without its agent and its data. Either file may be missing.
func screenIdentity() screen.Identity {
	file, _ := rescue.Read(machine.OEMDir)
	release, _ := os.ReadFile("/etc/os-release")
	return screen.Identity{
		Site: file.SiteName, Name: file.Hostname, Serial: identity.ReadSerial(),
		Version: rootfs.ParseOSRelease(release)["IMAGE_VERSION"],
	}
}

// showLockedScreen prints the machine's state in the initramfs, which has no getty.
func showLockedScreen() {
	fmt.Fprint(boot.Consoles{}, "\n"+screen.State{Identity: screenIdentity(), Absence: screen.DiskLocked}.Render())
}

// screenMachine implements [screen.Machine].
type screenMachine struct {
	runDir string
	agent  *api.Client
}

func (m screenMachine) AgentStatus(ctx context.Context) (api.Status, error) {
	return api.Call(ctx, m.agent, api.GetStatus, nil)
}

func (m screenMachine) Rescue() (screen.Absence, api.RelayState) {
	absence := screen.AgentSilent
	switch state := (machine.Rescue{RunDir: m.runDir}).Status().State; {
	case state == api.RescueLocked:
		absence = screen.DiskLocked
	case state == api.RescueRecovery:
		absence = screen.InRecovery
	case machine.IsDataMissing(m.runDir):
		absence = screen.DataMissing
	case rescue.LastError(m.runDir) != nil:
		absence = screen.AgentFailed
	}
	return absence, rescue.RelayState(m.runDir)
}

func (screenMachine) Network() screen.Network { return screen.ReadNetwork() }

func (screenMachine) Resolves(ctx context.Context) bool { return network.ProbeResolver(ctx) }
