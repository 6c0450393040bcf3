package image

import (
	"bytes"
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

func readKey(t testing.TB, name string) []byte {
	t.Helper()
	data, err := os.ReadFile("testdata/cosign/" + name + ".pub")
	require.NoError(t, err)
	return data
}

// copyLayout returns a copy of a layout that the test may modify.
func copyLayout(t testing.TB, layout string) string {
	t.Helper()
	to := t.TempDir()
	require.NoError(t, os.CopyFS(to, os.DirFS(layout)))
	return to
}

func TestSignature_VerifiesCosignOutput(t *testing.T) {
	systemtest.Needs(t, "root")
	for name, c := range map[string]struct {
		layout, key string
		want        error
	}{
		"an image by ECDSA":              {"image", "ec", nil},
		"an image by RSA":                {"image", "rsa", nil},
		"an image signed by another key": {"image", "other", ErrSignature},
		"an index by ECDSA":              {"index", "ec", nil},
		"an index signed by another key": {"index", "rsa", ErrSignature},
		"an unsigned image":              {"", "ec", ErrUnsigned},
	} {
		t.Run(name, func(t *testing.T) {
			layout := "testdata/cosign/" + c.layout
			if c.layout == "" {
				layout, _ = layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
			}
			host := startRegistry(t, nil)
			push(t, layout, host, "v1")
			for _, ref := range []string{"ocifile:" + layout, "oci:" + host + "/os:v1"} {
				i, err := tryOpen(t, ref, Options{Insecure: true, Key: readKey(t, c.key)})
				if c.want != nil {
					require.ErrorIs(t, err, c.want, ref)
					continue
				}
				require.NoError(t, err, ref)
				require.NoError(t, i.Unpack(t.Context(), filepath.Join(t.TempDir(), "tree"), nil))
				require.Equal(t, "v9", i.Identity().Version, "from os-release: there is no label")
				require.NoError(t, i.Close())
			}
		})
	}
}

func TestSignature_IsBoundToImage(t *testing.T) {
	layout := copyLayout(t, "testdata/cosign/image")
	other, digest := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	require.NoError(t, os.CopyFS(layout+"/more", os.DirFS(other)))
	for _, name := range []string{"blobs/sha256/" + digest.Hex} {
		require.NoError(t, os.Rename(filepath.Join(layout, "more", name), filepath.Join(layout, name)))
	}
	path := filepath.Join(layout, "index.json")
	raw, err := os.ReadFile(path)
	require.NoError(t, err)
	var index v1.IndexManifest
	require.NoError(t, json.Unmarshal(raw, &index))
	manifest, err := os.ReadFile(filepath.Join(layout, "blobs/sha256", digest.Hex))
	require.NoError(t, err)
	index.Manifests[0].Digest, index.Manifests[0].Size = digest, int64(len(manifest))
	raw, err = json.Marshal(index)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, raw, 0o600))
	_, err = tryOpen(t, "ocifile:"+layout, Options{Key: readKey(t, "ec")})
	require.ErrorIs(t, err, ErrSignature)
	require.ErrorContains(t, err, "the image is "+digest.String())
}

func TestSignature_IsFoundByTagInLayout(t *testing.T) {
	layout := copyLayout(t, "testdata/cosign/image")
	path := filepath.Join(layout, "index.json")
	raw, err := os.ReadFile(path)
	require.NoError(t, err)
	var index v1.IndexManifest
	require.NoError(t, json.Unmarshal(raw, &index))
	index.Manifests[1].Annotations = map[string]string{
		annotationRefName: "registry.example/os:" + signatureTag(index.Manifests[0].Digest),
	}
	raw, err = json.Marshal(index)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, raw, 0o600))
	open(t, "ocifile:"+layout, Options{Key: readKey(t, "ec")})
}

func TestSignature_RejectsUnsignableSourcesAndBadKeys(t *testing.T) {
	_, err := tryOpen(t, "dir:"+t.TempDir(), Options{Key: readKey(t, "ec")})
	require.ErrorIs(t, err, ErrUnsigned)
	for name, text := range map[string]string{
		"nothing": "", "no PEM": "hello",
		"a private key": "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n",
		"damaged":       "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n",
	} {
		_, err := tryOpen(t, "ocifile:testdata/cosign/image", Options{Key: []byte(text)})
		require.ErrorIs(t, err, ErrSignature, name)
	}
	weak, err := rsa.GenerateKey(rand.Reader, 1024)
	require.NoError(t, err)
	_, err = parseKey(publicPEM(t, weak.Public()))
	require.ErrorContains(t, err, "1024 bits")
}

func publicPEM(t testing.TB, k crypto.PublicKey) []byte {
	t.Helper()
	der, err := x509.MarshalPKIXPublicKey(k)
	require.NoError(t, err)
	return pem.EncodeToMemory(&pem.Block{Type: publicKeyHeader, Bytes: der})
}

func claimFor(digest v1.Hash) []byte {
	return []byte(`{"critical":{"identity":{"docker-reference":"x"},"image":{"docker-manifest-digest":"` +
		digest.String() + `"},"type":"` + claimText + `"},"optional":null}`)
}

func claimError(claim []byte, signature string, signed v1.Hash, key crypto.PublicKey) error {
	_, err := verifyClaim(claim, signature, signed, key)
	return err
}

func TestVerifyClaim_RejectsInvalidClaims(t *testing.T) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	k, err := parseKey(publicPEM(t, public))
	require.NoError(t, err)
	digest := hashBytes([]byte("image"))
	good := claimFor(digest)
	sign := func(claim []byte) string { return base64.StdEncoding.EncodeToString(ed25519.Sign(private, claim)) }
	require.NoError(t, claimError(good, sign(good), digest, k))
	for name, claim := range map[string][]byte{
		"another image": claimFor(hashBytes([]byte("other"))), "no JSON": []byte("{"), "empty": {},
		"another type": bytes.Replace(good, []byte("cosign"), []byte("atomic"), 1),
	} {
		require.ErrorIs(t, claimError(claim, sign(claim), digest, k), ErrSignature, name)
	}
	require.ErrorIs(t, claimError(good, "%%%", digest, k), ErrSignature)
	require.ErrorIs(t, claimError(append(good, ' '), sign(good), digest, k), ErrSignature)
	require.ErrorIs(t, claimError(good, strings.Repeat("A", 88), digest, k), ErrSignature)
}

func FuzzSignature(f *testing.F) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(f, err)
	digest := hashBytes([]byte("image"))
	bundles, err := newVerifier(publicPEM(f, public))
	require.NoError(f, err)
	f.Add(claimFor(digest))
	f.Add(readFixture(f, "site.yaml.keyless"))
	f.Add([]byte(`{"critical":null}`))
	f.Fuzz(func(t *testing.T, claim []byte) {
		sig := base64.StdEncoding.EncodeToString(ed25519.Sign(private, claim))
		if claimError(claim, sig, digest, public) == nil {
			require.Contains(t, string(claim), "critical")
		}
		_ = claimError(claim, string(claim), digest, public)
		_, _ = parseKey(claim)
		_, _ = bundles.verifyStatement(claim, digest)
	})
}

func TestClaims_ReturnsOnlyValidlySignedAnnotations(t *testing.T) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	_, forger, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	layout, digest := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	asked := 0 // requests for the signatures
	host := startRegistry(t, func(registry http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, signatureTag(digest)) {
				asked++
			}
			registry.ServeHTTP(w, r)
		})
	})
	push(t, layout, host, "stable")

	signatures := empty.Image
	for _, s := range []struct {
		by   ed25519.PrivateKey
		said string
	}{{private, `{"seq":"1"}`}, {forger, `{"seq":"9"}`}, {private, `{"seq":"2","hold":"wait"}`}} {
		claim := bytes.Replace(claimFor(digest), []byte(`"optional":null`), []byte(`"optional":`+s.said), 1)
		signatures, err = mutate.Append(signatures, mutate.Addendum{
			Layer:       static.NewLayer(claim, claimType),
			Annotations: map[string]string{signatureKey: base64.StdEncoding.EncodeToString(ed25519.Sign(s.by, claim))},
		})
		require.NoError(t, err)
	}
	tag, err := name.ParseReference(host+"/os:"+signatureTag(digest), name.Insecure)
	require.NoError(t, err)
	require.NoError(t, remote.Write(tag, signatures))

	i := open(t, "oci:"+host+"/os:stable", Options{Insecure: true})
	claims, err := i.Claims(t.Context(), publicPEM(t, public))
	require.NoError(t, err)
	require.Equal(t, []map[string]string{{"seq": "1"}, {"seq": "2", "hold": "wait"}}, claims)
	require.Equal(t, 1, asked)
	claims, err = i.Claims(t.Context(), nil)
	require.ErrorIs(t, err, ErrSignature)
	require.Empty(t, claims, "claims cannot be verified without a key")
}

func TestSignature_AcceptsAnyKeyOfList(t *testing.T) {
	ec, other, keyless := string(readKey(t, "ec")), string(readKey(t, "other")), string(keylessPolicyFor("a@example.com"))
	for _, c := range []struct {
		keys []string
		want error
	}{
		{[]string{ec, other}, nil},
		{[]string{other, keyless, ec}, nil},
		{[]string{other, keyless}, ErrSignature},
		{[]string{ec, "no key"}, ErrSignature},
	} {
		i, err := tryOpen(t, "ocifile:testdata/cosign/image", Options{Key: JoinKeys(c.keys)})
		if require.ErrorIs(t, err, c.want); err == nil {
			require.NoError(t, i.Close())
		}
	}
}
