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

	"github.com/muster-edge/muster/deploy"
	"github.com/muster-edge/muster/internal/config"
)

const site = "#cloud-config\np2p: {network_token: very-secret-token}\n"

// machine is one without devices.
type machine struct {
	Installer
	out       bytes.Buffer
	wish      deploy.Wish
	installed []deploy.InstallOptions
	restarts  []bool // whether it was switched off
}

func newMachine(t *testing.T, file string) *machine {
	m := &machine{}
	m.Installer = Installer{
		OEM:     t.TempDir(),
		Sources: []Source{Own, func(context.Context) ([]byte, error) { return []byte(file), nil }},
		Choose: func(_ string, w deploy.Wish) (deploy.Device, error) {
			m.wish = w
			return deploy.Device{Path: "/dev/sda", Model: "ACME"}, nil
		},
		Install: func(_ context.Context, o deploy.InstallOptions) (deploy.Result, error) {
			m.installed = append(m.installed, o)
			return deploy.Result{}, nil
		},
		Restart: func(_ context.Context, off bool) error {
			m.restarts = append(m.restarts, off)
			return nil
		},
		Out: &m.out,
	}
	return m
}

// configuration is what the disk got.
func (m *machine) configuration(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(m.installed[0].OEM, "90_custom.yaml"))
	require.NoError(t, err)
	return string(text)
}

func TestAMachineInstallsItselfAndRestarts(t *testing.T) {
	m := newMachine(t, site)
	require.NoError(t, m.Run(t.Context()))
	require.Len(t, m.installed, 1)
	o := m.installed[0]
	require.Equal(t, "/dev/sda", o.Device)
	require.Equal(t, Slot, o.Slot)
	require.Equal(t, m.OEM, o.OEM)
	require.Equal(t, site, m.configuration(t))
	require.Equal(t, []bool{false}, m.restarts)
	require.Equal(t, `
Muster installs itself on this machine.

What its configuration makes of this machine:
log in: nobody can: no user has a password, or a key that sshd takes
name: muster- and eight characters of the machine's ID, unless its system has a
  name
addresses: by DHCP
site: joins the one with this token, or founds it once 2 machines are there; 1
  master in all
Kubernetes: K3s
disk: not encrypted: install.encrypted_partitions is not set

Muster is being installed on /dev/sda ACME. Leave the power on.

Muster is installed on /dev/sda. The machine restarts.
`, m.out.String())
}

func TestWhatTheConfigurationWantsIsDone(t *testing.T) {
	m := newMachine(t, site+`install:
  device: /dev/disk/by-id/nvme-ACME_*
  wipe: /dev/sda
  poweroff: true
  no-format: true
  partitions: {state: {size: 4000}}
  grub_options: {extra_cmdline: quiet}
`)
	require.NoError(t, m.Run(t.Context()))
	sizes := deploy.Sizes{State: 4000 << 20}
	require.Equal(t, deploy.Wish{Device: "/dev/disk/by-id/nvme-ACME_*", Wipe: []string{"/dev/sda"}, Sizes: sizes}, m.wish)
	require.Equal(t, "quiet", m.installed[0].Extra)
	require.Equal(t, sizes, m.installed[0].Sizes)
	require.Equal(t, []bool{true}, m.restarts)
	require.Contains(t, m.out.String(), "install.no-format: has no effect")

	m = newMachine(t, site+"install: {reboot: false}\n")
	require.NoError(t, m.Run(t.Context()))
	require.Len(t, m.installed, 1)
	require.Empty(t, m.restarts)

	m = newMachine(t, site+"install: {auto: false}\n")
	require.NoError(t, m.Run(t.Context()))
	require.Empty(t, m.installed)
	require.Contains(t, m.out.String(), "muster install --device DISK")
}

// Each row is wrong at first, and is put right after ten minutes.
func TestWhatIsWrongIsSaidUntilItIsRight(t *testing.T) {
	for name, c := range map[string]struct {
		first string
		spoil func(m *machine, right func() bool)
		want  string
		times int // that it is said; 0: once a minute
	}{
		"no configuration":      {first: "#cloud-config\nhostname: x\n", want: "this machine has no configuration"},
		"a wrong configuration": {first: site + "install: {device: sda}\n", want: "90_custom.yaml:3:19: install.device: must be auto"},
		"a server out of reach": {first: "#cloud-config\nconfig_url: http://h/x\n", want: "config_url: nothing was added"},
		"no disk": {first: site, want: "put one in", spoil: func(m *machine, right func() bool) {
			choose := m.Choose
			m.Choose = func(slot string, w deploy.Wish) (deploy.Device, error) {
				if !right() {
					return deploy.Device{}, errors.New("this machine has no disk: put one in")
				}
				return choose(slot, w)
			}
		}},
		"a disk that breaks": {first: site, want: "input/output error", times: 4, spoil: func(m *machine, right func() bool) {
			install := m.Install
			m.Install = func(ctx context.Context, o deploy.InstallOptions) (deploy.Result, error) {
				if !right() {
					return deploy.Result{}, errors.New("input/output error")
				}
				return install(ctx, o)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, start := newMachine(t, site), time.Now()
				right := func() bool { return time.Since(start) >= 10*time.Minute }
				m.Sources = []Source{func(context.Context) ([]byte, error) {
					if !right() {
						return []byte(c.first), nil
					}
					return []byte(site), nil
				}}
				if c.spoil != nil {
					c.spoil(m, right)
				}
				require.NoError(t, m.Run(t.Context()))
				require.Less(t, time.Since(start), 11*time.Minute)
				require.Len(t, m.installed, 1)
				said := strings.Join(strings.Fields(m.out.String()), " ")
				require.Contains(t, said, "NOT INSTALLED YET")
				require.Contains(t, said, c.want)
				require.Equal(t, cmp.Or(c.times, 10), strings.Count(said, "NOT INSTALLED YET"), "now and then")
				require.NotContains(t, said, "secret")
			})
		})
	}
}

// Each try writes gigabytes, and nobody may come by for months.
func TestADiskThatBreaksIsNotWornOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, tries := newMachine(t, site), 0
		m.Install = func(context.Context, deploy.InstallOptions) (deploy.Result, error) {
			tries++
			return deploy.Result{}, errors.New("input/output error")
		}
		ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
		defer cancel()
		require.ErrorIs(t, m.Run(ctx), context.DeadlineExceeded)
		require.Less(t, tries, 40)
	})
}

// A medium that stays in its machine says the same again at the next start, and takes the place of what it said before.
func TestTheDiskGetsEachFileOfTheLiveSystem(t *testing.T) {
	m := newMachine(t, "")
	folder := filepath.Join(m.OEM, "95_userdata")
	require.NoError(t, os.Mkdir(folder, 0o700))
	medium := "#cloud-config\nstages: {boot: [{commands: [x]}]}\ninstall: {wipe: /dev/sdb}\n"
	require.NoError(t, os.WriteFile(filepath.Join(folder, "userdata.yaml"), []byte(medium), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(m.OEM, "90_custom.yaml"), []byte(site), 0o600))
	m.Config.Cmdline = filepath.Join(t.TempDir(), "cmdline")
	require.NoError(t, os.WriteFile(m.Config.Cmdline, []byte("quiet config_url=http://h/x install.reboot=false\n"), 0o600))
	m.Config.Fetcher = fetcher("#cloud-config\np2p: {dns: true}\n")
	require.NoError(t, m.Run(t.Context()))
	require.Equal(t, []string{"/dev/sdb"}, m.wish.Wipe)
	o := m.installed[0]
	require.Nil(t, o.Config)
	require.Equal(t, m.OEM, o.OEM)
	require.Equal(t, map[string][]byte{"99_cmdline.yaml": []byte("#cloud-config\nconfig_url: \"http://h/x\"\n")}, o.Leave())
	require.Empty(t, m.restarts)
}

func TestWhoInstallsByHandGetsWhatTheConfigurationWants(t *testing.T) {
	const wanted = "install: {device: /dev/sda, reboot: true, partitions: {state: {size: 4000}}, grub_options: {extra_cmdline: quiet}}\n"
	m := newMachine(t, site+wanted)
	m.Leave = func() map[string][]byte { return map[string][]byte{"muster/note": nil} }
	written := 0
	m.Written = func(context.Context) error { written++; return nil }
	_, err := m.ByHand(t.Context(), deploy.InstallOptions{Device: "/dev/sdb", Slot: Slot, Extra: "debug"}, nil)
	require.NoError(t, err)
	o := m.installed[0]
	require.Equal(t, "/dev/sdb", o.Device)
	require.Equal(t, deploy.Sizes{State: 4000 << 20}, o.Sizes)
	require.Equal(t, "quiet debug", o.Extra)
	require.Equal(t, site+wanted, m.configuration(t))
	require.Contains(t, o.Leave(), "muster/note")
	require.Equal(t, 1, written)
	require.Empty(t, m.restarts, "who typed it restarts the machine")

	// Another configuration, on a machine that runs something else.
	m = newMachine(t, site)
	c, _, err := config.Parse("c", []byte(site+wanted), nil)
	require.NoError(t, err)
	_, err = m.ByHand(t.Context(), deploy.InstallOptions{Device: "/dev/sdb", Config: []byte(site + wanted)}, c)
	require.NoError(t, err)
	require.Empty(t, m.installed[0].OEM)
	require.Equal(t, "quiet", m.installed[0].Extra)

	m = newMachine(t, "#cloud-config\nhostname: x\n")
	_, err = m.ByHand(t.Context(), deploy.InstallOptions{Device: "/dev/sdb", Slot: Slot}, nil)
	require.NoError(t, err, "a person may want a machine without a site")
}

// In an office all machines may try the network first.
func TestAMachineFromTheNetworkThatHasAnotherSystemIsNotKept(t *testing.T) {
	data := deploy.OccupiedError{Err: errors.New("/dev/sda holds Windows")}
	for name, c := range map[string]struct {
		words string // of the server, on the kernel's command line
		err   error
		want  string // the console says
		asked int    // for the configuration
		takes time.Duration
	}{
		"data":                          {words: "install.device=auto", err: data, want: "NOT INSTALLED. The machine restarts", takes: time.Minute},
		"the server cannot say":         {err: data, want: "NOT INSTALLED. The machine restarts", asked: 1, takes: time.Minute},
		"a finished Muster":             {words: "install.device=auto", err: deploy.ErrInstalled, want: "The machine restarts from it", takes: 10 * time.Second},
		"two empty disks: nobody waits": {words: "install.device=auto", err: errors.New("2 disks"), want: "2 disks", asked: 1, takes: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begun := time.Now()
				m, asked, declined, written := newMachine(t, site), 0, "", 0
				m.Sources = []Source{func(context.Context) ([]byte, error) { asked++; return []byte(site), nil }}
				m.Config.Cmdline = filepath.Join(t.TempDir(), "cmdline")
				require.NoError(t, os.WriteFile(m.Config.Cmdline, []byte("quiet "+c.words+"\n"), 0o600))
				m.Choose = func(string, deploy.Wish) (deploy.Device, error) { return deploy.Device{Path: "/dev/sda"}, c.err }
				m.Declined = func(_ context.Context, why string) error { declined = why; return nil }
				m.Written = func(context.Context) error {
					if time.Since(begun) < c.takes {
						return errors.New("network is unreachable")
					}
					written++
					return nil
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				if err := m.Run(ctx); c.takes == time.Hour {
					require.ErrorIs(t, err, context.DeadlineExceeded)
				} else {
					require.NoError(t, err)
					require.Equal(t, []bool{false}, m.restarts)
				}
				require.Equal(t, c.takes, time.Since(begun))
				require.Contains(t, strings.Join(strings.Fields(m.out.String()), " "), c.want)
				require.Equal(t, c.asked, asked, "the configuration is secret, and takes one of the places")
				require.Equal(t, errors.As(c.err, new(deploy.OccupiedError)), strings.Contains(declined, "Windows"))
				require.Equal(t, errors.Is(c.err, deploy.ErrInstalled), written == 1)
				require.Empty(t, m.installed)
			})
		})
	}
}

func TestAnInterruptEndsTheWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, "#cloud-config\nhostname: x\n")
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		require.ErrorIs(t, m.Run(ctx), context.DeadlineExceeded)
	})
}

func TestWhatConfigURLSaysOfTheDiskCounts(t *testing.T) {
	file := "#cloud-config\nconfig_url: http://h/x\n"
	m := newMachine(t, file)
	m.Config = config.Sources{Fetcher: fetcher(site + "install: {wipe: /dev/sdb}\n")}
	require.NoError(t, m.Run(t.Context()))
	require.Equal(t, []string{"/dev/sdb"}, m.wish.Wipe)
	require.Equal(t, file, m.configuration(t), "what the server adds stays there")
}

type fetcher string

func (f fetcher) Fetch(context.Context, string) ([]byte, error) { return []byte(f), nil }

func TestEveryConsoleShowsIt(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"tty1", "ttyS0", "ttyS1"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
	}
	active := filepath.Join(dir, "active")
	require.NoError(t, os.WriteFile(active, []byte("tty1 gone ttyS0\n"), 0o600))
	fmt.Fprint(Consoles{Active: active, Dir: dir}, "hello")
	fmt.Fprint(Consoles{Active: filepath.Join(dir, "none"), Dir: dir}, "nobody")
	for name, want := range map[string]string{"tty1": "hello", "ttyS0": "hello", "ttyS1": ""} {
		text, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, want, string(text), name)
	}
}

func TestTheLogKeepsTheNewest(t *testing.T) {
	var log Log
	for i := range 20_000 {
		fmt.Fprintf(&log, "\nline %d\n", i)
	}
	kept := string(log.Bytes())
	require.LessOrEqual(t, len(kept), longestLog+10)
	require.Regexp(t, `\d\d:\d\d line 19999\n$`, kept)
}

func TestLinesFitASerialConsole(t *testing.T) {
	for line := range strings.SplitSeq(fold(strings.Repeat("some words ", 40)), "\n") {
		require.LessOrEqual(t, len(line), columns)
	}
}
