package image

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/sigstore/sigstore-go/pkg/bundle"
	sigstoredata "github.com/sigstore/sigstore-go/pkg/testing/data"
	"github.com/sigstore/sigstore-go/pkg/verify"
	"github.com/stretchr/testify/require"
)

// testdata/cosign3/make describes these layouts.
const (
	savedLayout  = "testdata/cosign3/saved"
	copiedLayout = "testdata/cosign3/copied"
)

// savedClaims are the claims of ec.pub in savedLayout: a release in the old format, and a hold in the new one.
var savedClaims = []map[string]string{
	{"channel": "stable", "seq": "9"}, {"channel": "stable", "seq": "10", "hold": "v9 is bad"},
}

func readFixture(t testing.TB, name string) []byte {
	t.Helper()
	data, err := os.ReadFile("testdata/cosign3/" + name)
	require.NoError(t, err)
	return data
}

func keylessPolicyFor(identity string) []byte {
	return []byte("certificate-identity: " + identity + "\ncertificate-oidc-issuer: https://issuer.example\n" +
		"trusted-root: testdata/cosign3/trusted_root.json\n")
}

// referrersIn lists the referrers in a layout as cosign does: with the type of their configuration.
func referrersIn(t *testing.T, layout string) (subject v1.Hash, all []v1.Descriptor) {
	t.Helper()
	blobs, err := filepath.Glob(layout + "/blobs/sha256/*")
	require.NoError(t, err)
	for _, name := range blobs {
		raw, err := os.ReadFile(name)
		require.NoError(t, err)
		if m, err := v1.ParseManifest(bytes.NewReader(raw)); err == nil && m.Subject != nil {
			subject = m.Subject.Digest
			all = append(all, v1.Descriptor{
				MediaType: m.MediaType, Size: int64(len(raw)), Digest: hashBytes(raw), ArtifactType: emptyConfigType,
			})
		}
	}
	return subject, all
}

// referrersRegistry serves a layout as os:v1.
type referrersRegistry struct {
	// api enables the referrers API, with one referrer per page. Otherwise they are listed under the tag.
	api bool
	// fail returns the status with which a GET fails, or 0.
	fail func(path string) int
}

func (how referrersRegistry) start(t *testing.T, layout string) (ref string) {
	t.Helper()
	subject, referrers := referrersIn(t, layout)
	host := startRegistry(t, func(registry http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			index := v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex}
			switch {
			case r.Method == http.MethodGet && how.fail != nil && how.fail(r.URL.Path) != 0:
				w.WriteHeader(how.fail(r.URL.Path))
				return
			case how.api && r.URL.Path == "/v2/os/referrers/"+subject.String():
				n, _ := strconv.Atoi(r.URL.Query().Get("page"))
				if index.Manifests = referrers[n : n+1]; n+1 < len(referrers) {
					w.Header().Set("Link", fmt.Sprintf(`<%s?page=%d>; rel="next"`, r.URL.Path, n+1))
				}
			case !how.api && path.Base(r.URL.Path) == referrersTag(subject):
				index.Manifests = referrers
			default:
				registry.ServeHTTP(w, r)
				return
			}
			_ = json.NewEncoder(w).Encode(index)
		})
	})
	push(t, layout, host, "v1")
	return "oci:" + host + "/os:v1"
}

// archiveOf writes a layout to a tar, below dir.
func archiveOf(t *testing.T, layout, dir string) string {
	t.Helper()
	var files []file
	require.NoError(t, fs.WalkDir(os.DirFS(layout), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		body, err := os.ReadFile(filepath.Join(layout, name))
		files = append(files, file{name: dir + "/" + name, body: string(body)})
		return err
	}))
	archive := filepath.Join(t.TempDir(), "os.tar")
	require.NoError(t, os.WriteFile(archive, tarOf(t, files...), 0o600))
	return "ocifile:" + archive
}

func TestBundle_VerifiesFromEverySource(t *testing.T) {
	shared := func(ref string, o Options) (site, socket string) {
		o.Cache = t.TempDir()
		source, err := Parse(ref)
		require.NoError(t, err)
		_, err = source.Import(t.Context(), o)
		require.NoError(t, err)
		i := open(t, ref, o)
		_, err = i.Claims(t.Context(), readFixture(t, "ec.pub"))
		require.NoError(t, err)
		socket, _ = fakeAgent(t, o.Cache, nil)
		return "site:sha256:" + i.Identity().ID, socket
	}
	imported, importer := shared("ocifile:"+savedLayout, Options{})
	pulled, puller := shared(referrersRegistry{api: true}.start(t, savedLayout), Options{Insecure: true})
	for name, c := range map[string]struct{ ref, socket string }{
		"cosign save":          {ref: "ocifile:" + savedLayout},
		"tar -C DIR .":         {ref: archiveOf(t, savedLayout, ".")},
		"tar DIR":              {ref: archiveOf(t, savedLayout, "out/saved")},
		"referrers API":        {ref: referrersRegistry{api: true}.start(t, savedLayout)},
		"referrers tag":        {ref: referrersRegistry{}.start(t, savedLayout)},
		"peer with a file":     {imported, importer},
		"peer with a registry": {pulled, puller},
	} {
		t.Run(name, func(t *testing.T) {
			for _, signer := range []struct {
				key  []byte
				want []map[string]string
			}{
				{readFixture(t, "ec.pub"), savedClaims},
				{readFixture(t, "p384.pub"), []map[string]string{{}}},
				{keylessPolicyFor("release@example.com"), []map[string]string{{"channel": "stable", "seq": "11"}}},
			} {
				i := open(t, c.ref, Options{Insecure: true, PeerSocket: c.socket, Key: signer.key})
				claims, err := i.Claims(t.Context(), signer.key)
				require.NoError(t, err)
				require.ElementsMatch(t, signer.want, claims)
			}
			// The first key has only attested something about the image.
			for _, key := range [][]byte{readFixture(t, "attester.pub"), keylessPolicyFor("intern@example.com")} {
				_, err := tryOpen(t, c.ref, Options{Insecure: true, PeerSocket: c.socket, Key: key})
				require.ErrorIs(t, err, ErrSignature)
				require.NotErrorAs(t, err, new(unreadableError))
			}
		})
	}
}

func TestBundle_VerifiesIndexCopiedByOras(t *testing.T) {
	for _, ref := range []string{"ocifile:" + copiedLayout, "ocifile:" + copiedLayout + ":v9"} {
		open(t, ref, Options{Key: readFixture(t, "ec.pub"), Platform: "linux/amd64"})
	}
}

// validBundle returns the bundle in savedLayout that the verifier accepts.
func validBundle(t *testing.T, v *verifier) (raw []byte, signed v1.Hash) {
	t.Helper()
	signed, _ = referrersIn(t, savedLayout)
	blobs, err := filepath.Glob(savedLayout + "/blobs/sha256/*")
	require.NoError(t, err)
	for _, name := range blobs {
		raw, err := os.ReadFile(name)
		require.NoError(t, err)
		if _, err := v.verifyStatement(raw, signed); err == nil {
			return raw, signed
		}
	}
	require.FailNow(t, "no bundle verifies")
	return nil, signed
}

func TestBundle_RejectsTampering(t *testing.T) {
	for _, key := range [][]byte{readFixture(t, "ec.pub"), keylessPolicyFor("release@example.com")} {
		v, err := newVerifier(key)
		require.NoError(t, err)
		raw, signed := validBundle(t, v)
		_, err = v.verifyStatement(raw, hashBytes([]byte("another image")))
		require.ErrorIs(t, err, ErrSignature)
		for from, to := range map[string]string{
			`"payload":"eyJ`: `"payload":"ICAgeyJ`, "in-toto+json": "in-toto+yaml", "v0.3": "v0.9", "{": "[",
		} {
			require.Contains(t, string(raw), from)
			_, err = v.verifyStatement(bytes.Replace(raw, []byte(from), []byte(to), 1), signed)
			require.ErrorAs(t, err, new(unreadableError), to)
		}
	}
}

// The unsigned annotation that marks an attestation may be missing.
func TestBundle_RejectsAttestation(t *testing.T) {
	v, err := newVerifier(readFixture(t, "attester.pub"))
	require.NoError(t, err)
	signed, _ := referrersIn(t, savedLayout)
	blobs, err := filepath.Glob(savedLayout + "/blobs/sha256/*")
	require.NoError(t, err)
	var all multiError
	for _, name := range blobs {
		raw, err := os.ReadFile(name)
		require.NoError(t, err)
		_, err = v.verifyStatement(raw, signed)
		require.ErrorIs(t, err, ErrSignature)
		all = append(all, err)
	}
	require.ErrorContains(t, all, "not made by `cosign sign`")
}

func TestKeylessPolicy_VerifiesPublicSigstoreBundle(t *testing.T) {
	trusted, err := sigstoredata.TrustedRoot(t, "public-good.json").MarshalJSON()
	require.NoError(t, err)
	policy := func(issuer string, trusted []byte) *verifier {
		v, err := newVerifier(fmt.Appendf(nil, "certificate-identity-regexp: ^https://github.com/sigstore/sigstore-js/\n"+
			"certificate-oidc-issuer: %s\ntrusted-root: %q\n", issuer, trusted))
		require.NoError(t, err)
		return v
	}
	b := sigstoredata.Bundle(t, "sigstore.js@2.0.0-provenance.sigstore.json")
	raw, err := b.MarshalJSON()
	require.NoError(t, err)
	digest, err := hex.DecodeString("46d4e2f74c4877316640000a6fdf8a8b59f1e0847667973e9859f774dd31b8f1" +
		"e0937813b777fb66a2ac67d50540fe34640966eee9fc2ccca387082b4c85cd3c")
	require.NoError(t, err)
	artifact := verify.WithArtifactDigest("sha512", digest)
	const github = "https://token.actions.githubusercontent.com"

	_, err = policy(github, trusted).verifyBundle(raw, artifact)
	require.NoError(t, err)
	_, err = policy("https://issuer.example", trusted).verifyBundle(raw, artifact)
	require.ErrorContains(t, err, "another identity")
	_, err = policy(github, readFixture(t, "trusted_root.json")).verifyBundle(raw, artifact)
	require.ErrorAs(t, err, new(unreadableError), "another Sigstore instance")
}

func TestKeylessPolicy_RejectsIncompletePolicy(t *testing.T) {
	valid := string(keylessPolicyFor("release@example.com"))
	require.NoError(t, CheckKey([]byte(valid)))
	for line := range strings.Lines(valid) {
		require.ErrorIs(t, CheckKey([]byte(strings.Replace(valid, line, "", 1))), ErrSignature, line)
	}
	require.ErrorContains(t, CheckKey([]byte(valid+"certificate-github-workflow-ref: main\n")), "workflow-ref")
	require.ErrorContains(t, CheckKey([]byte(strings.Replace(valid, ".json", ".txt", 1))), "trusted-root")
}

// In every case the release signature, which is in cosign's old format, is readable. That is enough to install the
// image manually. It is not enough to follow the tag, because the unreadable signature could be a hold.
func TestClaims_FailsIfAnySignatureIsUnreadable(t *testing.T) {
	key := readFixture(t, "ec.pub")
	v, err := newVerifier(key)
	require.NoError(t, err)
	hold, signed := validBundle(t, v)
	_, referrers := referrersIn(t, savedLayout)
	failing := func(api bool, part string, status int) string {
		return referrersRegistry{api, func(path string) int {
			if strings.HasSuffix(path, part) {
				return status
			}
			return 0
		}}.start(t, savedLayout)
	}
	future := copyLayout(t, savedLayout)
	w := blobWriter{filepath.Join(future, "blobs", "sha256")}
	layer, err := w.putJSON(bundleTypePrefix+".v0.9+json", map[string]string{"mediaType": bundleTypePrefix + ".v0.9+json"})
	require.NoError(t, err)
	referrer := signatureManifest([]v1.Descriptor{layer})
	referrer.Subject = &v1.Descriptor{Digest: signed}
	_, err = w.putJSON(types.OCIManifestSchema1, referrer)
	require.NoError(t, err)

	for name, ref := range map[string]string{
		"API fails":        failing(true, "referrers/"+signed.String(), http.StatusBadGateway),
		"API is forbidden": failing(true, "referrers/"+signed.String(), http.StatusForbidden),
		"tag fails":        failing(false, referrersTag(signed), http.StatusBadGateway),
		"manifest is gone": failing(false, referrers[0].Digest.String(), http.StatusNotFound),
		"bundle is gone":   failing(true, hashBytes(hold).String(), http.StatusNotFound),
		"future format":    referrersRegistry{}.start(t, future),
	} {
		t.Run(name, func(t *testing.T) {
			claims, err := open(t, ref, Options{Insecure: true, Key: key, timing: testTiming}).Claims(t.Context(), key)
			require.ErrorIs(t, err, ErrIncompleteClaims)
			require.Empty(t, claims)
		})
	}
}

func TestClaims_BoundsTotalSizeOfReferrers(t *testing.T) {
	key := readFixture(t, "ec.pub")
	signed, _ := referrersIn(t, savedLayout)
	padded := copyLayout(t, savedLayout)
	w := blobWriter{filepath.Join(padded, "blobs", "sha256")}
	for _, letter := range []string{"a", "b"} {
		referrer := signatureManifest(nil)
		referrer.Subject = &v1.Descriptor{Digest: signed}
		referrer.Annotations = map[string]string{"padding": strings.Repeat(letter, maxMetadataSize/2)}
		_, err := w.putJSON(types.OCIManifestSchema1, referrer)
		require.NoError(t, err)
	}
	i := open(t, referrersRegistry{}.start(t, padded), Options{Insecure: true, Key: key})
	_, err := i.Claims(t.Context(), key)
	require.ErrorIs(t, err, ErrIncompleteClaims)
	require.ErrorIs(t, err, errReferrersTooLarge)
}

// Anyone who can push can list a released manifest in a new index, next to an old or untested image.
func TestClaims_RequiresSignatureOfIndexWithSeveralPlatforms(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	key := publicPEM(t, public)
	layout, released := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	w := blobWriter{filepath.Join(layout, "blobs", "sha256")}
	sign := func(signed v1.Hash) {
		layer, err := w.putJSON(claimType, json.RawMessage(claimFor(signed)))
		require.NoError(t, err)
		layer.Annotations = map[string]string{
			signatureKey: base64.StdEncoding.EncodeToString(ed25519.Sign(private, claimFor(signed))),
		}
		referrer := signatureManifest([]v1.Descriptor{layer})
		referrer.Subject = &v1.Descriptor{Digest: signed}
		_, err = w.putJSON(types.OCIManifestSchema1, referrer)
		require.NoError(t, err)
	}
	entry := func(digest v1.Hash, arch string) v1.Descriptor {
		info, err := os.Stat(filepath.Join(layout, "blobs", "sha256", digest.Hex))
		require.NoError(t, err)
		platform := &v1.Platform{OS: "linux", Architecture: arch}
		return v1.Descriptor{MediaType: types.OCIManifestSchema1, Size: info.Size(), Digest: digest, Platform: platform}
	}
	indexOf := func(entries ...v1.Descriptor) v1.IndexManifest {
		return v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: entries}
	}
	manifest, err := os.ReadFile(filepath.Join(layout, "blobs", "sha256", released.Hex))
	require.NoError(t, err)
	variant, err := v1.ParseManifest(bytes.NewReader(manifest))
	require.NoError(t, err)
	variant.Annotations = map[string]string{"released": "never"}
	other, err := w.putJSON(types.OCIManifestSchema1, variant)
	require.NoError(t, err)
	index, err := w.putJSON(types.OCIImageIndex, indexOf(entry(released, "amd64"), entry(other.Digest, "arm64")))
	require.NoError(t, err)
	top, err := json.Marshal(indexOf(index))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(layout, "index.json"), top, 0o600))

	sign(released)
	o := Options{Key: key, Platform: "linux/amd64"}
	_, err = open(t, "ocifile:"+layout, o).Claims(t.Context(), key)
	require.ErrorIs(t, err, ErrUnsigned)
	sign(index.Digest)
	claims, err := open(t, "ocifile:"+layout, o).Claims(t.Context(), key)
	require.NoError(t, err)
	require.Len(t, claims, 2)
}

// A keyless bundle reaches the decoders of certificates and timestamps before anything in it is authenticated.
func FuzzKeylessBundle(f *testing.F) {
	v, err := newVerifier(keylessPolicyFor("release@example.com"))
	require.NoError(f, err)
	text, err := os.ReadFile("testdata/cosign/site.yaml")
	require.NoError(f, err)
	valid := readFixture(f, "site.yaml.keyless")
	var b bundle.Bundle
	require.NoError(f, b.UnmarshalJSON(valid))
	timestamp := b.GetVerificationMaterial().GetTimestampVerificationData().GetRfc3161Timestamps()[0].GetSignedTimestamp()
	encode := base64.StdEncoding.AppendEncode
	require.Contains(f, string(valid), string(encode(nil, timestamp)))
	f.Add(valid)
	f.Add(timestamp)
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, raw := range [][]byte{data, bytes.Replace(valid, encode(nil, timestamp), encode(nil, data), 1)} {
			if _, err := v.verifyBundle(raw, verify.WithArtifact(bytes.NewReader(text))); err != nil {
				require.ErrorIs(t, err, ErrSignature)
			}
			_, err := v.verifyBundle(raw, verify.WithArtifact(strings.NewReader("never signed")))
			require.Error(t, err)
		}
	})
}

func TestSignature_UnsignedFileNamesCommandThatKeepsIt(t *testing.T) {
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	_, err := tryOpen(t, "ocifile:"+layout, Options{Key: readKey(t, "ec")})
	require.ErrorIs(t, err, ErrUnsigned)
	require.ErrorContains(t, err, "this file has no signature")
	require.ErrorContains(t, err, "cosign save")
}

func TestConvert_KeepsSignatureOnlyIfDigestIsUnchanged(t *testing.T) {
	var steps []string
	o := Options{Progress: func(p Progress) { steps = append(steps, p.Step) }}
	converted := t.TempDir()
	digest, err := open(t, "ocifile:"+savedLayout, o).Convert(t.Context(), converted, "")
	require.NoError(t, err)
	require.Contains(t, strings.Join(steps, "\n"), "sign it again")
	_, err = tryOpen(t, "ocifile:"+converted, Options{Key: readFixture(t, "ec.pub")})
	require.ErrorIs(t, err, ErrUnsigned)

	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	signed, err := v1.NewHash(digest)
	require.NoError(t, err)
	w := blobWriter{filepath.Join(converted, "blobs", "sha256")}
	layer, err := w.putJSON(claimType, json.RawMessage(claimFor(signed)))
	require.NoError(t, err)
	layer.Annotations = map[string]string{
		signatureKey: base64.StdEncoding.EncodeToString(ed25519.Sign(private, claimFor(signed))),
	}
	referrer := signatureManifest([]v1.Descriptor{layer})
	referrer.Subject = &v1.Descriptor{Digest: signed}
	_, err = w.putJSON(types.OCIManifestSchema1, referrer)
	require.NoError(t, err)

	again, archive := t.TempDir(), filepath.Join(t.TempDir(), "os.tar")
	_, err = open(t, "ocifile:"+converted, Options{}).Convert(t.Context(), again, archive)
	require.NoError(t, err)
	for _, at := range []string{again, archive} {
		open(t, "ocifile:"+at, Options{Key: publicPEM(t, public)})
	}
}
