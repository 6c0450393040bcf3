package installer

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/p2p/pairing"
)

const siteConfig = "#cloud-config\np2p: {network_token: very-secret-token}\n"

// fixture is an Installer with fake devices.
type fixture struct {
	Installer
	out       bytes.Buffer
	selector  deploy.DiskSelector
	installed []deploy.InstallOptions
	restarts  []bool // true for a poweroff
}

func newFixture(t *testing.T, file string) *fixture {
	fx := &fixture{}
	fx.Installer = Installer{
		OEM:     t.TempDir(),
		Sources: []Source{LocalSource, func(context.Context) ([]byte, error) { return []byte(file), nil }},
		Choose: func(_ string, w deploy.DiskSelector) (deploy.Device, error) {
			fx.selector = w
			return deploy.Device{Path: "/dev/sda", Model: "ACME"}, nil
		},
		Install: func(_ context.Context, o deploy.InstallOptions) (deploy.Result, error) {
			fx.installed = append(fx.installed, o)
			return deploy.Result{}, nil
		},
		Restart: func(_ context.Context, off bool) error {
			fx.restarts = append(fx.restarts, off)
			return nil
		},
		Out: &fx.out,
	}
	return fx
}

// installedConfig returns the configuration written to the disk.
func (fx *fixture) installedConfig(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(fx.installed[0].OEM, "90_custom.yaml"))
	require.NoError(t, err)
	return string(text)
}

func TestInstaller_InstallsAndReboots(t *testing.T) {
	fx := newFixture(t, siteConfig)
	require.NoError(t, fx.Run(t.Context()))
	require.Len(t, fx.installed, 1)
	o := fx.installed[0]
	require.Equal(t, "/dev/sda", o.Device)
	require.Equal(t, LiveSlotFile, o.Slot)
	require.Equal(t, fx.OEM, o.OEM)
	require.Equal(t, siteConfig, fx.installedConfig(t))
	require.Equal(t, []bool{false}, fx.restarts)
	require.Equal(t, `
Starting the Muster installer.

Configuration summary:
login: none: no user has a password or a usable SSH key
name: the system's hostname if set, otherwise muster-1, muster-2 and so on
addresses: DHCP
site: joins the site with this token, or bootstraps it once 2 machines are
  online; 1 master in total
joining: anyone with the token and access to the LAN can add a machine, which
  may become a master (p2p.join)
Kubernetes: K3s
disk: not encrypted: install.encrypted_partitions is not set

Installing Muster on /dev/sda ACME. Do not power off the machine.

Muster is installed on /dev/sda. Rebooting.
`, fx.out.String())
}

func TestInstaller_HonorsInstallSettings(t *testing.T) {
	fx := newFixture(t, siteConfig+`install:
  device: /dev/disk/by-id/nvme-ACME_*
  wipe: /dev/sda
  poweroff: true
  no-format: true
  partitions: {state: {size: 4000}}
  grub_options: {extra_cmdline: quiet}
`)
	require.NoError(t, fx.Run(t.Context()))
	sizes := deploy.Sizes{State: 4000 << 20}
	require.Equal(t, deploy.DiskSelector{Device: "/dev/disk/by-id/nvme-ACME_*", Wipe: []string{"/dev/sda"}, Sizes: sizes}, fx.selector)
	require.Equal(t, "quiet", fx.installed[0].ExtraCmdline)
	require.Equal(t, sizes, fx.installed[0].Sizes)
	require.Equal(t, []bool{true}, fx.restarts)
	require.Contains(t, fx.out.String(), "install.no-format: has no effect")

	fx = newFixture(t, siteConfig+"install: {reboot: false}\n")
	require.NoError(t, fx.Run(t.Context()))
	require.Len(t, fx.installed, 1)
	require.Empty(t, fx.restarts)

	fx = newFixture(t, siteConfig+"install: {auto: false}\n")
	require.NoError(t, fx.Run(t.Context()))
	require.Empty(t, fx.installed)
	require.Contains(t, fx.out.String(), "muster os install --device DISK")
}

func TestInstaller_WarnsIfBootEntryFails(t *testing.T) {
	fx := newFixture(t, siteConfig)
	fx.AddBootEntry = func(context.Context, deploy.Device) error {
		require.Len(t, fx.installed, 1)
		return errors.New("no space left on device")
	}
	require.NoError(t, fx.Run(t.Context()))
	require.Contains(t, fx.out.String(), "cannot create the UEFI boot entry: no space left")
	require.Equal(t, []bool{false}, fx.restarts)
}

func TestInstaller_ErasesDiskConfirmedByPairing(t *testing.T) {
	windows := deploy.Device{ID: "1f", Path: "/dev/sda", Contents: []string{"Windows"}}
	fx := newFixture(t, "")
	fx.Driverless = []host.PCIController{{Kind: "storage", ID: "8086:467f", Address: "0000:00:0e.0"}}
	fx.Choose = func(_ string, s deploy.DiskSelector) (deploy.Device, error) {
		if s.Confirmed != windows.ID {
			return deploy.Device{}, errors.New("no disk is empty")
		}
		return windows, nil
	}
	fx.Candidates = func(string, deploy.Sizes) ([]deploy.Candidate, error) {
		return []deploy.Candidate{{Device: windows}}, nil
	}
	request := pairing.Request{Config: []byte(siteConfig)}
	var refusal *pairing.DiskError
	require.ErrorAs(t, fx.checkRequest(t.Context(), request), &refusal)
	require.Equal(t, []pairing.Disk{{ID: "1f", Path: "/dev/sda", Contents: []string{"Windows"}}}, refusal.Disks)
	require.Contains(t, refusal.Reason, "storage controller 8086:467f")
	require.NoFileExists(t, fx.configFile())
	manual := pairing.Request{Config: []byte(siteConfig + "install: {auto: false}")}
	require.NoError(t, fx.checkRequest(t.Context(), manual))
	request.Erase = windows.ID
	require.NoError(t, fx.checkRequest(t.Context(), request))

	fx.Sources, fx.confirmedDisk = []Source{func(context.Context) ([]byte, error) { return request.Config, nil }}, "1f"
	require.NoError(t, fx.Run(t.Context()))
	for id, want := range map[string]bool{windows.ID: true, "another": false} {
		ok, err := fx.installed[0].Confirm(deploy.Plan{Device: deploy.Device{ID: id, Path: windows.Path}})
		require.NoError(t, err)
		require.Equal(t, want, ok, id)
	}
}

// Each case fails at first, and is fixed after ten minutes.
func TestInstaller_ReportsErrorsUntilFixed(t *testing.T) {
	for name, c := range map[string]struct {
		first string
		spoil func(fx *fixture, fix func() bool)
		want  string
		times int // number of error reports; 0 means once a minute
	}{
		"no configuration":      {first: "#cloud-config\nhostname: x\n", want: "no configuration found"},
		"invalid configuration": {first: siteConfig + "install: {device: sda}\n", want: "90_custom.yaml:3:19: install.device: must be auto"},
		"unreachable server":    {first: "#cloud-config\nconfig_url: http://h/x\n", want: "config_url: not applied"},
		"no disk": {first: siteConfig, want: "add a disk", spoil: func(fx *fixture, fix func() bool) {
			choose := fx.Choose
			fx.Choose = func(slot string, w deploy.DiskSelector) (deploy.Device, error) {
				if !fix() {
					return deploy.Device{}, errors.New("no disk found; add a disk")
				}
				return choose(slot, w)
			}
		}},
		"failing disk": {first: siteConfig, want: "input/output error", times: 4, spoil: func(fx *fixture, fix func() bool) {
			install := fx.Install
			fx.Install = func(ctx context.Context, o deploy.InstallOptions) (deploy.Result, error) {
				if !fix() {
					return deploy.Result{}, errors.New("input/output error")
				}
				return install(ctx, o)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fx, start := newFixture(t, siteConfig), time.Now()
				fix := func() bool { return time.Since(start) >= 10*time.Minute }
				fx.Sources = []Source{func(context.Context) ([]byte, error) {
					if !fix() {
						return []byte(c.first), nil
					}
					return []byte(siteConfig), nil
				}}
				if c.spoil != nil {
					c.spoil(fx, fix)
				}
				require.NoError(t, fx.Run(t.Context()))
				require.Less(t, time.Since(start), 11*time.Minute)
				require.Len(t, fx.installed, 1)
				output := strings.Join(strings.Fields(fx.out.String()), " ")
				require.Contains(t, output, "NOT INSTALLED YET")
				require.Contains(t, output, c.want)
				require.Equal(t, cmp.Or(c.times, 10), strings.Count(output, "NOT INSTALLED YET"), "the message is repeated periodically")
				require.NotContains(t, output, "secret")
			})
		})
	}
}

// Each attempt writes gigabytes, and the machine may be unattended for months.
func TestInstaller_BacksOffOnWriteErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx, attempts := newFixture(t, siteConfig), 0
		fx.Install = func(context.Context, deploy.InstallOptions) (deploy.Result, error) {
			attempts++
			return deploy.Result{}, errors.New("input/output error")
		}
		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
		defer cancel()
		require.ErrorIs(t, fx.Run(ctx), context.DeadlineExceeded)
		require.Less(t, attempts, 40)
	})
}

// A config drive that stays attached supplies the same files on the next boot, and they must replace the earlier
// copies.
func TestInstaller_CopiesLiveSystemOEMFiles(t *testing.T) {
	fx := newFixture(t, "")
	dir := filepath.Join(fx.OEM, "95_userdata")
	require.NoError(t, os.Mkdir(dir, 0o700))
	medium := "#cloud-config\nstages: {boot: [{commands: [x]}]}\ninstall: {wipe: /dev/sdb}\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "userdata.yaml"), []byte(medium), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(fx.OEM, "90_custom.yaml"), []byte(siteConfig), 0o600))
	fx.Config.Cmdline = filepath.Join(t.TempDir(), "cmdline")
	require.NoError(t, os.WriteFile(fx.Config.Cmdline, []byte("quiet config_url=http://h/x install.reboot=false\n"), 0o600))
	fx.Config.Fetcher = fakeFetcher("#cloud-config\np2p: {dns: true}\n")
	require.NoError(t, fx.Run(t.Context()))
	require.Equal(t, []string{"/dev/sdb"}, fx.selector.Wipe)
	o := fx.installed[0]
	require.Nil(t, o.Config)
	require.Equal(t, fx.OEM, o.OEM)
	require.Equal(t, map[string][]byte{"99_cmdline.yaml": []byte("#cloud-config\nconfig_url: \"http://h/x\"\n")}, o.OEMFiles())
	require.Empty(t, fx.restarts)
}

func TestInstallManually_HonorsConfiguration(t *testing.T) {
	const wanted = "install: {device: /dev/sda, reboot: true, partitions: {state: {size: 4000}}, grub_options: {extra_cmdline: quiet}}\n"
	fx := newFixture(t, siteConfig+wanted)
	fx.OEMFiles = func() map[string][]byte { return map[string][]byte{"muster/note": nil} }
	written := 0
	fx.OnWritten = func(context.Context) error { written++; return nil }
	_, err := fx.InstallManually(t.Context(), deploy.InstallOptions{Device: "/dev/sdb", Slot: LiveSlotFile, ExtraCmdline: "debug"}, nil)
	require.NoError(t, err)
	o := fx.installed[0]
	require.Equal(t, "/dev/sdb", o.Device)
	require.Equal(t, deploy.Sizes{State: 4000 << 20}, o.Sizes)
	require.Equal(t, "quiet debug", o.ExtraCmdline)
	require.Equal(t, siteConfig+wanted, fx.installedConfig(t))
	require.Contains(t, o.OEMFiles(), "muster/note")
	require.Equal(t, 1, written)
	require.Empty(t, fx.restarts, "a manual installation does not reboot")

	// An explicit configuration, on a machine that runs another OS.
	fx = newFixture(t, siteConfig)
	c, _, err := config.Parse("c", []byte(siteConfig+wanted), nil)
	require.NoError(t, err)
	_, err = fx.InstallManually(t.Context(), deploy.InstallOptions{Device: "/dev/sdb", Config: []byte(siteConfig + wanted)}, c)
	require.NoError(t, err)
	require.Empty(t, fx.installed[0].OEM)
	require.Equal(t, "quiet", fx.installed[0].ExtraCmdline)

	fx = newFixture(t, "#cloud-config\nhostname: x\n")
	_, err = fx.InstallManually(t.Context(), deploy.InstallOptions{Device: "/dev/sdb", Slot: LiveSlotFile}, nil)
	require.NoError(t, err, "a manual installation needs no site")
}

// In an office, every machine may try PXE boot first.
func TestInstaller_DeclinesPXEMachineWithAnotherOS(t *testing.T) {
	data := deploy.OccupiedError{Err: errors.New("/dev/sda holds Windows")}
	for name, c := range map[string]struct {
		words string // kernel arguments from the server
		err   error
		want  string // expected console output
		calls int    // number of configuration fetches
		takes time.Duration
	}{
		"data":                           {words: "install.device=auto", err: data, want: "NOT INSTALLED. Rebooting", takes: time.Minute},
		"data, settings from the server": {err: data, want: "NOT INSTALLED. Rebooting", calls: 1, takes: time.Minute},
		"already installed":              {words: "install.device=auto", err: deploy.ErrInstalled, want: "Rebooting from that disk", takes: 10 * time.Second},
		"two empty disks keep retrying":  {words: "install.device=auto", err: errors.New("2 disks"), want: "2 disks", calls: 1, takes: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				fx, calls, declined, written := newFixture(t, siteConfig), 0, "", 0
				fx.Sources = []Source{func(context.Context) ([]byte, error) { calls++; return []byte(siteConfig), nil }}
				fx.Config.Cmdline = filepath.Join(t.TempDir(), "cmdline")
				require.NoError(t, os.WriteFile(fx.Config.Cmdline, []byte("quiet "+c.words+"\n"), 0o600))
				fx.Choose = func(string, deploy.DiskSelector) (deploy.Device, error) {
					return deploy.Device{Path: "/dev/sda"}, c.err
				}
				fx.OnDeclined = func(_ context.Context, reason string) error { declined = reason; return nil }
				fx.OnWritten = func(context.Context) error {
					if time.Since(start) < c.takes {
						return errors.New("network is unreachable")
					}
					written++
					return nil
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				if err := fx.Run(ctx); c.takes == time.Hour {
					require.ErrorIs(t, err, context.DeadlineExceeded)
				} else {
					require.NoError(t, err)
					require.Equal(t, []bool{false}, fx.restarts)
				}
				require.Equal(t, c.takes, time.Since(start))
				require.Contains(t, strings.Join(strings.Fields(fx.out.String()), " "), c.want)
				require.Equal(t, c.calls, calls, "fetching the configuration exposes the token and counts against --max")
				require.Equal(t, errors.As(c.err, new(deploy.OccupiedError)), strings.Contains(declined, "Windows"))
				require.Equal(t, errors.Is(c.err, deploy.ErrInstalled), written == 1)
				require.Empty(t, fx.installed)
			})
		})
	}
}

func TestInstaller_StopsWaitingWhenCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fx := newFixture(t, "#cloud-config\nhostname: x\n")
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		require.ErrorIs(t, fx.Run(ctx), context.DeadlineExceeded)
	})
}

func TestInstaller_HonorsDiskSettingsFromConfigURL(t *testing.T) {
	file := "#cloud-config\nconfig_url: http://h/x\n"
	fx := newFixture(t, file)
	fx.Config = config.Sources{Fetcher: fakeFetcher(siteConfig + "install: {wipe: /dev/sdb}\n")}
	require.NoError(t, fx.Run(t.Context()))
	require.Equal(t, []string{"/dev/sdb"}, fx.selector.Wipe)
	require.Equal(t, file, fx.installedConfig(t), "the server's additions are not persisted")
}

type fakeFetcher string

func (f fakeFetcher) Fetch(context.Context, string) ([]byte, error) { return []byte(f), nil }

func TestInstallerLog_KeepsNewestOutput(t *testing.T) {
	var log Log
	for i := range 20_000 {
		fmt.Fprintf(&log, "\nline %d\n", i)
	}
	saved := string(log.Bytes())
	require.LessOrEqual(t, len(saved), maxLogSize+10)
	require.Regexp(t, `\d\d:\d\d line 19999\n$`, saved)
}

func TestWrap_FitsSerialConsole(t *testing.T) {
	for line := range strings.SplitSeq(wrap(strings.Repeat("some words ", 40)), "\n") {
		require.LessOrEqual(t, len(line), consoleWidth)
	}
}
