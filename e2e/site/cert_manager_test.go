package site

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"

	"github.com/muster-edge/muster/api/condition"
)

// privateCA is a self-signed root certificate, and the Issuer that signs with it.
const privateCA = `apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: self-signed}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: root}
spec: {isCA: true, commonName: root, secretName: root, privateKey: {algorithm: ECDSA}, issuerRef: {name: self-signed}}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: ca}
spec: {ca: {secretName: root}}
`

// certificateManifest requests a certificate for NAME.example from privateCA.
func certificateManifest(name string) string {
	return fmt.Sprintf(`---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: %s, namespace: shop}
spec: {dnsNames: [%[1]s.example], secretName: %[1]s, privateKey: {algorithm: ECDSA}, issuerRef: {name: ca}}
`, name)
}

// The node reaches no registry. The bundle's second chart needs the CRDs and the webhook of its first.
func TestLongCertManager_IssuesUpgradesAndRollsBack(t *testing.T) {
	t.Parallel()
	certManager, dir := runBuildScript(t, "../fixtures/certmanager/build"), t.TempDir()
	pack := func(version, values string, names ...string) string {
		manifests := privateCA
		for _, name := range names {
			manifests += certificateManifest(name)
		}
		return packBundle(t, dir, version, map[string]string{
			"certificates/all.yaml": manifests,
			"values.yaml":           fmt.Sprintf("image: cert-manager:%s\n%s", version, values),
			"bundle.yaml": fmt.Sprintf(`version: %s
charts:
  - {name: cert-manager, namespace: cert-manager, chart: %s/chart, values: values.yaml}
  - {name: certificates, namespace: shop, manifests: certificates}
images: [{name: "cert-manager:%[1]s", from: "ocifile:%[2]s/image.tar"}]
`, version, certManager),
		})
	}
	config := newConfig(t)
	config.MinimumNodes, config.Extra = 1, map[string]any{"upgrade": map[string]any{"health_deadline": "2m"}}
	s := startSite(t, 1, config, withRealPods, withHelm(t), withDir(dir))
	s.waitReady(readyTimeout)
	start := func(bundle string) []string {
		return []string{"muster", "rollout", "start", "--wait", bundle}
	}

	t.Log(s.run("n1", start(pack("v1", "", "till"))...))
	till := s.issuedCertificate("till")
	_, err := s.kubectl("patch", "certificate/till", "-n", "shop", "--type=merge", "-p", `{"spec": {"duration": "1s"}}`)
	require.ErrorContains(t, err, `"webhook.cert-manager.io" denied the request`)

	t.Log("an upgrade replaces all pods, keeps the certificate, and issues another")
	t.Log(s.run("n1", start(pack("v2", "", "till", "scale"))...))
	s.waitCertManager("v2")
	require.Equal(t, till, s.issuedCertificate("till"))
	scale := s.issuedCertificate("scale")

	t.Log("the next version's webhook does not answer, which blocks every write to a Certificate")
	t.Log(s.requireExit(1, "n1", start(pack("v3", "webhookPort: 1", "till", "scale", "printer"))...))
	s.waitApplication("n1", "v2")
	s.waitCondition(shortTimeout, "n1", condition.ApplicationTrialFailed, "v3", "webhook.cert-manager.io")
	s.waitCertManager("v2")
	require.Equal(t, till, s.issuedCertificate("till"))
	require.Equal(t, scale, s.issuedCertificate("scale"))

	t.Log("cert-manager works after the rollback")
	require.NoError(t, s.apply(certificateManifest("gateway")))
	s.issuedCertificate("gateway")
}

// issuedCertificate waits for a Certificate of certificateManifest, verifies that its Secret has a key pair from
// privateCA, and returns the serial number.
func (s *testSite) issuedCertificate(name string) string {
	s.t.Helper()
	_, err := s.kubectl("wait", "--for=condition=Ready", "--timeout=90s", "-n", "shop", "certificate/"+name)
	require.NoError(s.t, err)
	var root, leaf corev1.Secret
	require.NoError(s.t, s.kubeGet("/api/v1/namespaces/shop/secrets/root", &root))
	require.NoError(s.t, s.kubeGet("/api/v1/namespaces/shop/secrets/"+name, &leaf))
	roots := x509.NewCertPool()
	require.True(s.t, roots.AppendCertsFromPEM(root.Data[corev1.TLSCertKey]))
	pair, err := tls.X509KeyPair(leaf.Data[corev1.TLSCertKey], leaf.Data[corev1.TLSPrivateKeyKey])
	require.NoError(s.t, err)
	_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: name + ".example"})
	require.NoError(s.t, err)
	return pair.Leaf.SerialNumber.String()
}

// waitCertManager waits until the three components run one version, and no other pod is left.
func (s *testSite) waitCertManager(version string) {
	s.t.Helper()
	s.eventually(shortTimeout, "cert-manager runs "+version, func() error {
		pods, err := s.pods("cert-manager", "component")
		if err != nil {
			return err
		}
		if len(pods) != 3 {
			return fmt.Errorf("there are %d pods", len(pods))
		}
		for _, pod := range pods {
			if image := pod.Spec.Containers[0].Image; !isPodReady(pod) || image != "cert-manager:"+version {
				return fmt.Errorf("%s is %s with %s", pod.Name, pod.Status.Phase, image)
			}
		}
		return nil
	})
}
