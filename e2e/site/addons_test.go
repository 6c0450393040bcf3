package site

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/stretchr/testify/require"
)

// runBuildScript runs the build script of a fixture, and returns the path that it prints.
func runBuildScript(t testing.TB, script string, args ...string) string {
	t.Helper()
	build := exec.CommandContext(t.Context(), script, args...)
	build.Stderr = os.Stderr
	out, err := build.Output()
	require.NoError(t, err, script)
	return strings.TrimSpace(string(out))
}

// withAddons gives the fake K3s the Helm controller, Traefik, ServiceLB and local-path, which a real K3s always has. It
// implies withRealPods. Only long tests may use it, because the first build takes minutes and needs micromamba.
func withAddons(t testing.TB) siteOption {
	t.Helper()
	if !binaries.isFake {
		return withRealPods
	}
	require.Regexp(t, "^(TestLong|TestRelease|Benchmark)", t.Name(), "`make test-system` must not build the add-ons")
	dir := runBuildScript(t, "../addons/build")
	return func(o *siteOptions) {
		o.hasRealPods = true
		withLoad(addonsCost)(o)
		o.Env = append(o.Env, "K3SLAB_ADDONS="+dir)
		withDir(dir)(o)
	}
}

// withDir makes a directory of the host readable in the nodes, under the same path.
func withDir(dir string) siteOption {
	return func(o *siteOptions) {
		binds := map[string]string{dir: dir}
		maps.Copy(binds, o.Binds)
		o.Binds = binds
	}
}

// packBundle writes the files to dir, runs `muster bundle pack` on bundle.yaml, and returns the bundle's reference.
func packBundle(t testing.TB, dir, name string, files map[string]string) string {
	t.Helper()
	for path, text := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, path)), 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(dir, path), []byte(text), 0o600))
	}
	archive := filepath.Join(dir, name+".tar")
	pack := exec.CommandContext(t.Context(), binaries.muster, "bundle", "pack", dir+"/bundle.yaml", "--out", archive)
	pack.Env = append(os.Environ(), "HELM_BIN="+helmBinary(t))
	out, err := pack.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return "ocifile:" + archive
}

// storefront serves a file from its volume, which holds the name of the first pod. Like a database, it runs as an
// ordinary user, and makes its directory private.
const storefront = `apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 26, runAsGroup: 26, fsGroup: 26}
      containers:
        - name: shop
          image: busybox:1.37
          command:
            - sh
            - -ec
            - |
              mkdir -p /data/www && chmod 0700 /data/www && cd /data/www
              [ -s index.html ] || { hostname >index.html; sync index.html .; }
              exec httpd -f -p 8080
          readinessProbe: {httpGet: {port: 8080}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {type: LoadBalancer, selector: {app: shop}, ports: [{port: 8080}]}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: brand}
spec: {headers: {customResponseHeaders: {X-Shop: berlin}}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations: {traefik.ingress.kubernetes.io/router.middlewares: shop-brand@kubernetescrd}
spec:
  rules:
    - host: shop.example
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 8080}}}}]}
`

// documentedTraefikConfig returns the HelmChartConfig of the operations guide.
func documentedTraefikConfig(t *testing.T) string {
	guide, err := os.ReadFile("../../docs/guides/operations.md")
	require.NoError(t, err)
	block := regexp.MustCompile("(?s)```yaml\n(apiVersion: helm.cattle.io/v1\nkind: HelmChartConfig\n.*?)```")
	match := block.FindSubmatch(guide)
	require.NotNil(t, match)
	return string(match[1])
}

// The cloud-config names the bundle, so its trial races with K3s's installation of Traefik and its CRDs.
func TestLongAddons_ServeBundleOnNewSite(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	busybox, err := layout.Write(filepath.Join(dir, "busybox"), empty.Index)
	require.NoError(t, err)
	require.NoError(t, busybox.AppendImage(busyboxImage(t)))
	pack := func(version, moreTraefikValues string) string {
		return packBundle(t, dir, version, map[string]string{
			"traefik/config.yaml":      documentedTraefikConfig(t) + "    " + moreTraefikValues + "\n",
			"shop/Chart.yaml":          "{apiVersion: v2, name: shop, version: 1.0.0}",
			"shop/templates/shop.yaml": storefront,
			"bundle.yaml": "version: " + version + `
charts:
  - {name: traefik-config, namespace: kube-system, manifests: traefik}
  - {name: shop, namespace: shop, chart: shop}
images: [{name: "busybox:1.37", from: "ocifile:busybox"}]
`,
		})
	}
	config := newConfig(t)
	config.MinimumNodes, config.KubeVIP = 2, map[string]any{"eip": labVIP}
	config.Extra = map[string]any{"upgrade": map[string]any{"release": pack("v1", "")}}
	s := startSite(t, 2, config, withAddons(t), withHelm(t), withDir(dir))
	s.waitApplication("n1", "v1")
	master, worker := s.byRole()["master"][0], s.byRole()["worker"][0]
	pods, err := s.pods("shop", "app=shop")
	require.NoError(t, err)
	require.Len(t, pods, 1)
	page := pods[0].Name + "\n"

	t.Log("the Ingress and the LoadBalancer answer on the LAN")
	curl := []string{"curl", "--silent", "--show-error", "--max-time", "5", "--write-out", "%header{X-Shop}"}
	waitServing := func() {
		for client, server := range map[string]string{master: worker, worker: master} {
			for _, host := range []string{server + ".lab", labVIP} {
				s.waitOutput(readyTimeout, page+"berlin", client, append(curl, "-H", "Host: shop.example", host)...)
				s.waitOutput(readyTimeout, page, client, append(curl, host+":8080")...)
			}
		}
	}
	waitServing()

	t.Log("Traefik has the bundle's configuration")
	s.waitTraefikReplicas(2, master)

	t.Log("only the volume would keep this site from merging into another")
	used, err := s.adminClient(master).UserResources(t.Context())
	require.NoError(t, err)
	for _, object := range used {
		require.Regexp(t, `^PersistentVolume(Claim)? `, object)
	}

	t.Log("a configuration with which Traefik does not start is rolled back")
	broken := pack("v2", "additionalArguments: [--no-such-flag]")
	require.Contains(t, s.requireExit(1, master, "muster", "rollout", "start", "--wait", broken), "traefik")
	s.waitApplication(master, "v1")
	s.waitTraefikReplicas(2, master)

	t.Log("the volume outlives its pod and a power cut")
	_, err = s.kubectl("delete", "pod", "--namespace=shop", pods[0].Name)
	require.NoError(t, err)
	s.syncDisks() // the application does not
	require.NoError(t, s.Restart(t.Context(), master, worker))
	waitServing()
}

// waitTraefikReplicas waits until all of Traefik's pods are ready on one node, with native load balancing.
func (s *testSite) waitTraefikReplicas(count int, node string) {
	s.t.Helper()
	hostname := s.rows()[node].Hostname
	s.eventually(readyTimeout, "Traefik runs as configured", func() error {
		pods, err := s.pods("kube-system", "app.kubernetes.io/name=traefik")
		if err != nil {
			return err
		}
		if len(pods) != count {
			return fmt.Errorf("there are %d pods", len(pods))
		}
		for _, pod := range pods {
			args := pod.Spec.Containers[0].Args
			isNative := slices.Contains(args, "--providers.kubernetesingress.nativeLBByDefault=true")
			if !isPodReady(pod) || pod.Spec.NodeName != hostname || !isNative {
				return fmt.Errorf("%s is %s on %s, with %s", pod.Name, pod.Status.Phase, pod.Spec.NodeName, args)
			}
		}
		return nil
	})
}
