package server

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/muster-edge/muster/e2e/k3slab/agent"
	"github.com/muster-edge/muster/e2e/k3slab/deploy"
	"github.com/muster-edge/muster/e2e/k3slab/pods"
)

// deploy writes the bundled manifests and runs the deploy controller (pkg/server/server.go, stageFiles).
func (s *server) deploy(ctx context.Context) error {
	disable := s.options.Split("disable")
	if !s.hasCloudController() {
		disable = append(disable, "ccm")
	}
	skip := slices.Clone(disable)
	if agent.Hollow() {
		skip = append(skip, "coredns") // a hollow pod answers no queries
	}
	dir := filepath.Join(s.credentials.dir, "manifests")
	storage := s.options.Get("default-local-storage-path", filepath.Join(s.host.DataDir, "storage"))
	variables := strings.NewReplacer(
		"%{CLUSTER_DNS}%", s.supervisor.Config.ClusterDNS,
		"%{CLUSTER_DOMAIN}%", s.supervisor.Config.ClusterDomain,
		"%{COREDNS_IMAGE}%", pods.CoreDNSImage(),
		"%{DEFAULT_LOCAL_STORAGE_PATH}%", storage,
	)
	if err := deploy.Stage(dir, agent.AddonsDir(), variables, skip); err != nil {
		return fmt.Errorf("failed to stage files: %w", err)
	}
	config, err := s.clientConfig("supervisor")
	if err != nil {
		return err
	}
	controller := deploy.Controller{
		Dir: dir, Disable: disable, Config: config, Node: s.host.Name, HasAddons: agent.AddonsDir() != "",
	}
	return controller.Run(ctx)
}
