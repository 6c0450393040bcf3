package deploy

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/p2p/pairing"
)

func TestPairCommand_DeliversConfigOnce(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	screens, got := make(chan pairing.Screen, 100), make(chan []byte, 1)
	go func() {
		r, _ := pairing.Wait(ctx, pairing.Options{Show: func(s pairing.Screen) { screens <- s }})
		got <- r.Config
	}()
	screen := <-screens
	at := fmt.Sprintf("--at=127.0.0.1:%d", screen.Port)
	text := "#cloud-config\np2p: {network_token: " + clitest.NewToken(t) + "}\n"
	args := append([]string{"deploy", "pair", at, "--config", clitest.WriteConfig(t, text)}, screen.Code...)

	r := clitest.Run(t, "", args...)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, "127.0.0.1 accepted the configuration and is installing\n", r.Stdout)
	require.Equal(t, text, string(<-got))

	r = clitest.Run(t, "", args...)
	require.Equal(t, api.ExitRefused, r.Code)
	require.Contains(t, r.Stderr, "the pairing code was already used")
}

func TestPairCommand_ErasesOnlyConfirmedDisk(t *testing.T) {
	refusal := &pairing.DiskError{Reason: "no disk is empty", Disks: []pairing.Disk{
		{ID: "0a", Path: "/dev/sda", Problem: "is a removable or USB drive"},
		{ID: "1b", Path: "/dev/sdb", Contents: []string{"photos"}},
		{ID: "2c", Path: "/dev/sdc", Model: "ACME\x1b[2J", Contents: []string{"Windows"}},
	}}
	for name, test := range map[string]struct {
		flags  []string
		typed  string
		erased string
	}{
		"name typed":          {typed: "/dev/sdc\n", erased: "2c"},
		"yes typed":           {typed: "yes\n"},
		"unusable disk typed": {typed: "/dev/sda\n"},
		"no terminal":         {},
		"--yes":               {flags: []string{"--yes"}, typed: "/dev/sdc\n"},
		"--erase":             {flags: []string{"--erase", "1b"}, erased: "1b"},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			screens, got := make(chan pairing.Screen, 100), make(chan pairing.Request, 1)
			go func() {
				r, _ := pairing.Wait(ctx, pairing.Options{
					Show: func(s pairing.Screen) { screens <- s },
					Validate: func(r pairing.Request) error {
						if r.Erase == "" {
							return refusal
						}
						return nil
					},
				})
				got <- r
			}()
			screen := <-screens
			if test.typed != "" {
				clitest.FakeTerminal(t)
			}
			file := clitest.WriteConfig(t, "#cloud-config\np2p: {network_token: "+clitest.NewToken(t)+"}\n")
			args := []string{"deploy", "pair", screen.Code.String(), fmt.Sprintf("--at=127.0.0.1:%d", screen.Port), "--config", file}
			r := clitest.Run(t, test.typed, append(args, test.flags...)...)
			require.NotContains(t, r.Stderr, "\x1b")
			if test.erased == "" {
				require.Equal(t, api.ExitRefused, r.Code, r.Stderr)
				require.Contains(t, r.Stderr, "ID 2c\n  contains Windows\n")
				cancel()
			} else {
				require.Equal(t, api.ExitOK, r.Code, r.Stderr)
			}
			require.Equal(t, test.erased, (<-got).Erase)
		})
	}
}

func TestPairCommand_ValidatesInputBeforeSending(t *testing.T) {
	const words = "lemon table act action zoo abstract"
	for name, test := range map[string]struct {
		args []string
		want string
	}{
		"no words":       {nil, "usage: `muster deploy pair CODE"},
		"too few words":  {[]string{"lemon", "table"}, "the pairing code has 2 words, expected 6"},
		"no such word":   {[]string{"lemon tabel act action zoo abstract"}, `did you mean "table"?`},
		"no such file":   {[]string{words, "--config=/nowhere"}, "no such file"},
		"invalid config": {[]string{words, "--config", clitest.WriteConfig(t, "#cloud-config\np2p: 3\n")}, "p2p"},
	} {
		t.Run(name, func(t *testing.T) {
			r := clitest.Run(t, "", append([]string{"deploy", "pair"}, test.args...)...)
			require.Equal(t, api.ExitUsage, r.Code)
			require.Contains(t, r.Stderr, test.want)
		})
	}
}

func TestJoinerConfig_IsRedactedAndConfirmed(t *testing.T) {
	oem := t.TempDir()
	own := config.Sources{Dirs: []string{oem}}
	c := &cobra.Command{}
	c.SetContext(t.Context())
	var shown, typed bytes.Buffer
	c.SetErr(&shown)
	c.SetIn(&typed)
	confirm := cmdutil.AddConfirmFlags(c)
	_, _, err := deriveJoinerConfig(c, own, confirm)
	require.ErrorContains(t, err, "--config is required")

	secret := clitest.NewToken(t)
	require.NoError(t, os.WriteFile(filepath.Join(oem, "90_custom.yaml"),
		[]byte("#cloud-config\nhostname: first\np2p: {network_token: "+secret+"}\nusers: [{name: ops}]\n"), 0o600))
	_, _, err = deriveJoinerConfig(c, own, confirm)
	require.ErrorIs(t, err, cmdutil.ErrNoTerminal)
	require.Contains(t, shown.String(), "network_token: redacted")
	require.Contains(t, shown.String(), "users: set, but not shown")
	require.NotContains(t, shown.String(), secret)

	clitest.FakeTerminal(t)
	typed.WriteString("no\n")
	_, _, err = deriveJoinerConfig(c, own, confirm)
	require.ErrorIs(t, err, cmdutil.ErrDeclined)
	typed.WriteString("yes\n")
	made, _, err := deriveJoinerConfig(c, own, confirm)
	require.NoError(t, err)
	require.Contains(t, string(made), secret)
	require.NotContains(t, string(made), "first")
}

// When a member pairs a new machine, its own configuration may be on trial or machine-specific.
func TestJoinerConfig_UsesSitesLastGoodConfig(t *testing.T) {
	oem, secret := t.TempDir(), clitest.NewToken(t)
	file := filepath.Join(oem, "90_custom.yaml")
	own := "#cloud-config\nhostname: first\np2p:\n  network_token: " + secret + "\n"
	require.NoError(t, os.WriteFile(file, []byte(own+"  loglevel: info\n"), 0o600))
	store := trial.New(t.TempDir(), t.TempDir(), host.Uptime)
	require.NoError(t, store.Prepare())
	tried := []byte("#cloud-config\np2p: {loglevel: debug}\n")
	require.NoError(t, store.Begin(file, tried, []byte(own), trial.Version{Revision: "2-b"}, trial.Options{}))

	c := clitest.NewRoot()
	c.SetContext(t.Context())
	c.SetErr(new(bytes.Buffer))
	require.NoError(t, c.ParseFlags(clitest.ServeFakeSite(t, &clitest.FakeSite{Confirmed: "#cloud-config\np2p: {loglevel: warn}\n"})))
	confirm := cmdutil.AddConfirmFlags(c)
	require.NoError(t, c.Flags().Set("yes", "true"))
	from := config.Sources{Dirs: []string{oem}}
	var err error
	from.Overlay, err = confirmedConfig(c, store)
	require.NoError(t, err)
	made, _, err := deriveJoinerConfig(c, from, confirm)
	require.NoError(t, err)
	joiner, _, err := config.Parse("90_custom.yaml", made, cmdutil.CheckToken)
	require.NoError(t, err)
	require.Equal(t, "warn", joiner.P2P.LogLevel)
	require.Equal(t, secret, joiner.P2P.NetworkToken.Reveal())
	require.Empty(t, joiner.Hostname)
}
