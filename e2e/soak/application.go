package soak

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"sync"

	"github.com/google/go-containerregistry/pkg/registry"
)

const (
	shopNamespace = "shop"
	tillHost      = "shop.tills.example"
	tillPort      = 443 // on the virtual IP

	// prepareScript is relative to the repository. It creates the directory in which the tutorial's test works.
	prepareScript = "e2e/fixtures/shop/prepare"
	osFile        = "shop/muster-os-amd64.tar"
)

func (s *soak) prepareExample(ctx context.Context) error {
	if err := os.Symlink(s.muster, s.path("muster")); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, prepareScript, s.path("shop"))
	cmd.Env = append(os.Environ(), "PATH="+s.dir+":"+os.Getenv("PATH"))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", prepareScript, err, out)
	}
	return nil
}

func (s *soak) startRegistry(ctx context.Context) error {
	listener, err := s.ListenSwitch(ctx, registryAddr)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: registry.New(registry.Logger(log.New(io.Discard, "", 0)))}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // until it is closed
	s.teardown.push(func(context.Context) error {
		defer serving.Wait()
		return server.Close()
	})
	return nil
}

func (s *soak) startBackupStore(context.Context) error {
	return s.startServer(exec.Command(s.path("shop/rclone"), "serve", "s3", s.path("shop/store"),
		"--addr="+storeAddr, "--auth-key=shop,store-key"))
}

// checkBackups fails unless the shop has reached its backup store.
func (s *soak) checkBackups() error {
	snapshots, err := os.ReadDir(s.path("shop/store/backups/shop/snapshots"))
	if len(snapshots) == 0 {
		return errors.Join(errors.New("the store has no backup"), err)
	}
	s.logf("backups in the store: %d", len(snapshots))
	return nil
}

// loadCertificate makes the client trust only the till's certificate.
func (s *soak) loadCertificate(context.Context) (err error) {
	if s.certificate, err = os.ReadFile(s.path("shop/till.crt")); err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(s.certificate)
	s.lan.TLSClientConfig = &tls.Config{RootCAs: roots, ServerName: tillHost}
	s.certificateKey, err = os.ReadFile(s.path("shop/till.key"))
	return err
}

// publish packs, signs and pushes a release of the example, and makes it the fleet's.
func (s *soak) publish(ctx context.Context, p pair, c pairChange) error {
	if err := s.packOS(ctx, p.os, osFile); err != nil {
		return err
	}
	if err := editExample(s.path("shop"), p, c.command); err != nil {
		return err
	}
	_, err := s.laptop(ctx, "bundle", "pack", "shop/bundle.yaml", "--version", p.version,
		"--push", registryAddr+"/shop", "--insecure", "--sign", s.path(".config/muster/signing.key"), "--release")
	return err
}

var (
	tillCommandRE = regexp.MustCompile(`command: \[[\w"]+\]`) // the other containers have arguments
	valueNameRE   = regexp.MustCompile(`paymentKey\w*`)
)

// editExample turns the copy of the example in dir into the source of a release whose tills run command.
func editExample(dir string, p pair, command string) error {
	return errors.Join(
		replaceInFile(dir+"/till/templates/till.yaml", tillCommandRE, fmt.Sprintf("command: [%q]", command)),
		replaceInFile(dir+"/till/templates/till.yaml", valueNameRE, p.valueName()),
		replaceInFile(dir+"/placeholders.yaml", valueNameRE, p.valueName()),
	)
}

func replaceInFile(path string, old *regexp.Regexp, replacement string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if !old.Match(text) {
		return fmt.Errorf("nothing in %s matches %s", path, old)
	}
	return os.WriteFile(path, old.ReplaceAllLiteral(text, []byte(replacement)), 0o600)
}

const siteSecrets = `applications.values.till:
  %s: %q
  tls: {certificate: %q, key: %q}
  backup:
    env:
      RESTIC_REPOSITORY: s3:http://` + storeAddr + `/backups/shop
      RESTIC_PASSWORD: restic-password
      AWS_ACCESS_KEY_ID: shop
      AWS_SECRET_ACCESS_KEY: store-key
`

// writeSecrets replaces the site's encrypted overlay.
func (s *soak) writeSecrets(ctx context.Context, p pair) error {
	const file = "fleet/sites/" + siteName + ".sops.yaml"
	secrets := fmt.Sprintf(siteSecrets, p.valueName(), p.paymentKey, s.certificate, s.certificateKey)
	if err := s.write("secrets.yaml", secrets); err != nil {
		return err
	}
	_, err := s.runOnLaptop(ctx, "sops", "--config", "fleet/.sops.yaml", "encrypt", "--filename-override", file,
		"--output", file, "secrets.yaml")
	return err
}

// restartTills replaces the pods that read the site's secrets.
func (s *soak) restartTills(ctx context.Context) error {
	_, err := s.kubectl(ctx, "delete", "pods", "--selector", "app=till", "--namespace", shopNamespace)
	return err
}
