package soak

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/muster-edge/muster/internal/process"
)

//go:embed chart
var chart embed.FS

const (
	shopPackage = "github.com/muster-edge/muster/e2e/soak/shop"
	shopImage   = "muster.test/shop:1"
	shopPort    = 80 // on the virtual IP

	bundleFile = `charts: [{name: shop, namespace: shop, chart: ./chart, values: values.yaml}]
images: [{name: "` + shopImage + `", from: "ocifile:image.tar"}]
`
	siteConfig = `upgrade.release: %s
applications.values.shop: {paymentKeys: {%s: %s}, tills: %d}
`
)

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

// buildImage writes the application's container image, and the other sources that all its bundles share.
func (s *soak) buildImage(ctx context.Context) error {
	if err := errors.Join(os.CopyFS(s.dir, chart), s.write("bundle.yaml", bundleFile)); err != nil {
		return err
	}
	build := exec.CommandContext(ctx, "go", "build", "-ldflags=-s", "-o", s.path("shop"), shopPackage)
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build the application: %w: %s", err, out)
	}
	if err := process.Run(ctx, "tar", "-C", s.dir, "-cf", s.path("layer.tar"), "shop"); err != nil {
		return err
	}
	layer, err := tarball.LayerFromFile(s.path("layer.tar"))
	if err != nil {
		return err
	}
	image, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Entrypoint: []string{"/shop"}},
	})
	if err != nil {
		return err
	}
	if image, err = mutate.AppendLayers(image, layer); err != nil {
		return err
	}
	return tarball.WriteToFile(s.path("image.tar"), name.MustParseReference(shopImage), image)
}

// publish packs and pushes a bundle, and returns its reference.
func (s *soak) publish(ctx context.Context, version, command string) (name.Reference, error) {
	if err := s.write("values.yaml", "version: "+version+"\ncommand: "+command+"\n"); err != nil {
		return nil, err
	}
	out, err := s.laptop(ctx, "bundle", "pack", "bundle.yaml", "--version", version, "--out", "layout")
	if err != nil {
		return nil, err
	}
	digest, err := v1.NewHash(strings.TrimSpace(string(out)))
	if err != nil {
		return nil, err
	}
	index, err := layout.ImageIndexFromPath(s.path("layout"))
	if err != nil {
		return nil, err
	}
	bundle, err := index.ImageIndex(digest)
	if err != nil {
		return nil, err
	}
	ref := name.MustParseReference(registryAddr + "/shop").Context().Digest(digest.String())
	return ref, remote.WriteIndex(ref, bundle, remote.WithContext(ctx), remote.WithTransport(transportIn(s.laptopNetNS)))
}
