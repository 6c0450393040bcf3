package soak

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/muster-edge/muster/internal/process"
)

// The application of -kubectl is e2e/fixtures/minishop.
const (
	tillScript   = "e2e/fixtures/minishop/build" // relative to the repository
	tillFile     = "till.tar"
	frontPort    = 8600
	storePort    = 8601
	tillNodePort = 30600
)

// buildTill builds the application's image and the first OS.
func (s *soak) buildTill(ctx context.Context) error {
	if err := os.Mkdir(s.path("shop"), 0o700); err != nil {
		return err
	}
	return errors.Join(process.Run(ctx, tillScript, s.path(tillFile)), s.packOS(ctx, "v1", osFile))
}

var (
	signingKeyRE = regexp.MustCompile(`(?m)^cosign-key: \|\n(  .*\n)+`)
	releaseRE    = regexp.MustCompile(`(?m)^upgrade\.release: .*\n|\z`)
)

// addPlainSite describes a site whose release is the OS that it is installed with. Only cosign could sign that.
func (s *soak) addPlainSite(ctx context.Context) (err error) {
	if err := replaceInFile(s.path(baseFile), signingKeyRE, ""); err != nil {
		return err
	}
	s.goodPair.paymentKey = "key"
	if s.goodPair, err = s.nextPair(ctx, pairChange{command: "till", hasNewOS: true}); err != nil {
		return err
	}
	return s.describeSite(ctx, "")
}

// publishOS pushes a plain OS image, and makes it the fleet's release.
func (s *soak) publishOS(ctx context.Context, p pair, _ pairChange) error {
	const dir = "os-layout"
	if err := s.packOS(ctx, p.os, dir); err != nil {
		return err
	}
	index, err := layout.ImageIndexFromPath(s.path(dir))
	if err != nil {
		return err
	}
	manifest, err := index.IndexManifest()
	if err != nil {
		return err
	}
	digest := manifest.Manifests[0].Digest
	image, err := index.Image(digest)
	if err != nil {
		return err
	}
	tag, err := name.NewTag(registryAddr+"/os:"+p.os, name.Insecure)
	if err != nil {
		return err
	}
	if err := remote.Write(tag, image, remote.WithContext(ctx), remote.WithTransport(s.lan)); err != nil {
		return err
	}
	return replaceInFile(s.path(baseFile), releaseRE, fmt.Sprintf("upgrade.release: %s@%s\n", tag, digest))
}

// tillManifest takes the name of the store's node, and the payment key. The liveness probes restart a stopped process.
const tillManifest = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: sales}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  claimRef: {namespace: shop, name: sales}
  hostPath: {path: /var/lib/rancher/k3s/storage/sales, type: DirectoryOrCreate}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [%s]}]}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: sales, namespace: shop}
spec: {accessModes: [ReadWriteOnce], storageClassName: "", volumeName: sales, resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store, namespace: shop}
spec:
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      volumes: [{name: sales, persistentVolumeClaim: {claimName: sales}}]
      containers:
      - name: store
        image: muster.test/till:1
        args: [store, /sales]
        volumeMounts: [{name: sales, mountPath: /sales}]
        readinessProbe: {httpGet: {path: /, port: 8601}, periodSeconds: 5, timeoutSeconds: 3}
        livenessProbe: {httpGet: {path: /, port: 8601}, timeoutSeconds: 3, terminationGracePeriodSeconds: 1}
---
{apiVersion: v1, kind: Service, metadata: {name: store, namespace: shop}, spec: {selector: {app: store}, ports: [{port: 8601}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: till, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: till}}
  template:
    metadata: {labels: {app: till}}
    spec:
      containers:
      - name: till
        image: muster.test/till:1
        args: [front, "http://store.shop.svc.cluster.local.:8601"]
        env: [{name: PAYMENT_KEY, value: %s}]
        readinessProbe: {httpGet: {path: /, port: 8600}, periodSeconds: 5, timeoutSeconds: 3}
        livenessProbe: {httpGet: {path: /, port: 8600}, timeoutSeconds: 3, terminationGracePeriodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: till, namespace: shop, annotations: {muster/probe: /sales}}
spec: {type: NodePort, selector: {app: till}, ports: [{port: 8600, nodePort: 30600}]}
`

// largeManifest takes a number and an annotation. JSON has six bytes for each "<", so three of them make the list of
// Deployments larger than 4 MiB, which once turned the checks of a rollout off.
const largeManifest = `---
apiVersion: apps/v1
kind: Deployment
metadata: {name: large-%d, namespace: default, annotations: {padding: "%s"}}
spec:
  replicas: 0
  selector: {matchLabels: {app: large}}
  template: {metadata: {labels: {app: large}}, spec: {containers: [{name: none, image: none}]}}
`

// deployTill gives the site its configuration, and then the application, of which Muster knows only its declared request.
func (s *soak) deployTill(ctx context.Context) error {
	if err := s.installApplication(ctx); err != nil {
		return err
	}
	rows, err := s.Status(ctx)
	if err != nil {
		return err
	}
	manifest := fmt.Sprintf(tillManifest, rows[0].Hostname, s.goodPair.paymentKey)
	for i := range 3 {
		manifest += fmt.Sprintf(largeManifest, i, strings.Repeat("<", 250_000))
	}
	return poll(ctx, changeTimeout, func(ctx context.Context) error {
		// A client-side apply would double the large annotations.
		if _, err := s.kubectlWithInput(ctx, strings.NewReader(manifest), "apply", "--server-side", "--filename", "-"); err != nil {
			return err
		}
		_, err := s.callTill(ctx, http.MethodGet, "/sales")
		return err
	})
}
