package internal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"

	"github.com/spf13/cobra"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	clientauthv1 "k8s.io/client-go/pkg/apis/clientauthentication/v1"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/process"
)

// forwardCommand is the internal command that kubectl's credential plugin starts.
const forwardCommand = "kubernetes-forward"

// newCredentialCommand returns kubectl's exec credential plugin. It also starts the port forwarder, which kubectl
// connects to afterwards.
func newCredentialCommand() *cobra.Command {
	return cmdutil.AllowFlags(&cobra.Command{
		Use: cmdutil.CredentialCommand, Args: cobra.NoArgs,
		Short: "Print an exec credential for kubectl",
		RunE: func(c *cobra.Command, _ []string) error {
			site, _ := cmdutil.Target(c)
			clientConfig, err := client.DefaultConfig()
			if err != nil {
				return err
			}
			credential, err := clientConfig.Credential(c.Context(), site)
			if err != nil {
				return err
			}
			if conn, err := net.Dial("tcp", credential.Address()); err == nil {
				_ = conn.Close() // the forwarder is running
			} else if err := startForward(c.Context(), clientConfig, site); err != nil {
				conn, dialErr := net.Dial("tcp", credential.Address())
				if dialErr != nil {
					return err
				}
				_ = conn.Close() // another kubectl started it first
			}
			if err := clientConfig.CheckForward(c.Context(), site, credential); err != nil {
				return err
			}
			return api.WriteJSON(c.OutOrStdout(), clientauthv1.ExecCredential{
				TypeMeta: metav1.TypeMeta{APIVersion: clientauthv1.SchemeGroupVersion.String(), Kind: "ExecCredential"},
				Status: &clientauthv1.ExecCredentialStatus{
					ExpirationTimestamp:   &metav1.Time{Time: credential.Expires},
					ClientCertificateData: credential.Certificate.Certificate,
					ClientKeyData:         credential.Key,
				},
			})
		},
	}, cmdutil.SiteFlag)
}

// startForward starts the forwarder as a detached process, which outlives kubectl and serves later calls.
func startForward(ctx context.Context, cfg client.Config, site string) error {
	executable, err := os.Executable()
	if err != nil {
		return err
	}
	forward := exec.Command(executable, "--site", site, process.InternalCommand, forwardCommand)
	forward.SysProcAttr = detached()
	if forward.Env, err = cfg.UnlockedEnv(); err != nil {
		return err
	}
	stdout, err := forward.StdoutPipe()
	if err != nil {
		return err
	}
	if err := forward.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = forward.Process.Kill() })()
	problem, err := io.ReadAll(stdout) // the forwarder closes stdout once it is listening
	if len(problem) > 0 {
		err = errors.New(string(problem))
	}
	return cmp.Or(err, ctx.Err())
}

func newForwardCommand() *cobra.Command {
	return cmdutil.AllowFlags(&cobra.Command{
		Use: forwardCommand, Args: cobra.NoArgs,
		Short: "Forward kubectl's connections to a site",
		RunE: func(c *cobra.Command, _ []string) error {
			site, _ := cmdutil.Target(c)
			clientConfig, err := client.DefaultConfig()
			if err != nil {
				return err
			}
			if err = clientConfig.Forward(c.Context(), site, func() { _ = os.Stdout.Close() }); err != nil {
				fmt.Fprint(os.Stdout, err) // read by startForward
			}
			return err
		},
	}, cmdutil.SiteFlag)
}
