package config

import (
	"bytes"
	_ "embed"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/template"

	"github.com/spf13/cobra"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/p2p/token"
)

//go:embed init.yaml
var starterConfig string

// finalChoices are the defaults of the settings that starterConfig marks as FINAL.
const finalChoices = `
These choices are final once the machines have booted. The file's comments show how to change them.
  CNI            Flannel, with NetworkPolicies
  Ranges         pods 10.42.0.0/16, Services 10.43.0.0/16, WireGuard 10.187.0.0/16 if it is free
  Load balancer  ServiceLB
  Encryption     off, for disks and for Secrets
`

// joinNotes say what a copy of the file gives, for each value of --join.
var joinNotes = map[string]string{
	"lan":      "Whoever has this file and is on the site's LAN can join, and gets its secrets. See --join approval.",
	"approval": "Whoever has this file and is on the site's LAN can join in its first hour. Later machines need `muster node approve`.",
}

// starterValues fill in starterConfig.
type starterValues struct {
	Name, Token, Join       string
	Channel                 string // the tag that deploy/release/channel signs for the default K3s release
	Masters                 int
	VIP                     net.IP
	Admin, AdminKey, SSHKey string
}

func newInitCommand() *cobra.Command {
	var v starterValues
	c := &cobra.Command{
		Use: "init", Args: cobra.NoArgs,
		Short: "Generate a cloud-config for a new site",
		Long: `Generate a commented cloud-config with a new network token. Give the same file to
every machine of the site, and then to ` + "`muster login`" + `.

This computer's key is the site's admin. As a second way in, the login ops gets
your SSH public key, from ~/.ssh/id_*.pub.

The file contains the token, so keep it secret. --out creates it with mode 0600
and never overwrites an existing file.`,
		Example: `  muster config init --name home --masters 3 --vip 192.168.1.200 --out site.yaml
  muster config init --masters 1 --out site.yaml`,
	}
	out := c.Flags().String("out", "-", "`FILE` to create, or - for standard output")
	c.Flags().StringVar(&v.Name, "name", "home", "`NAME` of the site")
	c.Flags().IntVar(&v.Masters, "masters", 3, "number of control plane nodes: 1, 3 or 5")
	c.Flags().IPVar(&v.VIP, "vip", nil, "virtual IP: an unused `ADDRESS` on the machines' LAN")
	c.Flags().StringVar(&v.Join, "join", "lan", "`POLICY` for new machines: lan, or approval by an admin")
	cmdutil.CompleteChoices(c, "join", "lan", "approval")
	c.RunE = func(c *cobra.Command, _ []string) error {
		if err := cmdutil.CheckSiteName(v.Name); err != nil {
			return err
		}
		if !slices.Contains([]int{1, 3, 5}, v.Masters) {
			return cmdutil.UsageError(errors.New("--masters must be 1, 3 or 5; for two, see docs/guides/high-availability.md"))
		}
		if joinNotes[v.Join] == "" {
			return cmdutil.UsageError(errors.New("--join must be lan or approval"))
		}
		var sshFile string
		sshFile, v.SSHKey = findSSHKey()
		text, err := v.render()
		if err != nil {
			return err
		}
		if *out == "-" {
			err = cmdutil.Printf(c, "%s", text)
		} else if err = cmdutil.CreatePrivateFile(*out, text); err == nil {
			err = cmdutil.Printf(c, "Wrote %s. It contains the site's token, so keep it secret.\n", *out)
		}
		if err != nil {
			return err
		}
		fmt.Fprintln(c.ErrOrStderr(), joinNotes[v.Join])
		fmt.Fprintf(c.ErrOrStderr(), "This computer's key is the admin of site %s.\n", v.Name)
		if sshFile == "" {
			cmdutil.Warnf(c, "there is no second way in if you lose this computer, because ~/.ssh has no public key. Run "+
				"ssh-keygen and start again, or add a key at the end of the file.")
		} else {
			fmt.Fprintf(c.ErrOrStderr(), "The second way in is the SSH login ops, with %s.\n", sshFile)
		}
		fmt.Fprint(c.ErrOrStderr(), finalChoices)
		return nil
	}
	return c
}

// render returns a valid cloud-config with a new token, and with this computer's key as the admin.
func (v starterValues) render() (string, error) {
	t, err := token.Generate(token.Options{Name: v.Name})
	if err != nil {
		return "", cmdutil.UsageError(err)
	}
	clientConfig, err := client.DefaultConfig()
	if err != nil {
		return "", err
	}
	key, err := clientConfig.Key()
	if err != nil {
		return "", err
	}
	v.Token = t.Encode()
	v.Channel = fmt.Sprintf("k8s-1.%d", skew.Parse(release.DefaultVersion).Minor)
	v.Admin = cmdutil.LocalUserName()
	v.AdminKey = key.ID().String()
	var text bytes.Buffer
	if err := template.Must(template.New("").Parse(starterConfig)).Execute(&text, v); err != nil {
		return "", err
	}
	if _, _, err := config.Parse("generated configuration", text.Bytes(), nil); err != nil {
		return "", cmdutil.UsageError(err)
	}
	return text.String(), nil
}

// findSSHKey returns one of the public keys that ssh uses by default, without its comment, or "" if there is none. It
// prefers the types to which a disk's recovery key can be encrypted.
func findSSHKey() (file, line string) {
	home, err := os.UserHomeDir()
	if err != nil {
		return "", ""
	}
	for _, kind := range []string{"ed25519", "rsa", "ecdsa", "ed25519_sk", "ecdsa_sk"} {
		file = filepath.Join(home, ".ssh", "id_"+kind+".pub")
		text, _ := os.ReadFile(file) // an unreadable file has no key
		if key, _, _, _, err := ssh.ParseAuthorizedKey(text); err == nil {
			return file, strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
		}
	}
	return "", ""
}
