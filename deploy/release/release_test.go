// Package release_test checks the release scripts with stand-ins for the tools that need a network, and the workflow
// that runs them.
package release_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/internal/testcache"
)

const (
	workflowPath  = ".github/workflows/ci.yml"
	checksumsPath = "deploy/release/k3s.sha256"
	versionPath   = "k3s/release/release.go"
)

// digest returns a SHA-256 that consists of one hex digit.
func digest(digit string) string { return strings.Repeat(digit, 64) }

// commit returns a commit ID that consists of one hex digit.
func commit(digit string) string { return strings.Repeat(digit, 40) }

// standIns replace the tools. The servers' digests consist of $DIGIT, and the tool $BROKEN fails. Only the tag v2 is
// annotated, and the tag v0 does not exist.
var standIns = map[string]string{
	"git": `case $4 in
		v0) ;;
		v2) printf '%s\trefs/tags/v2\n%s\trefs/tags/v2^{}\n' $(repeat 40 0) $(repeat 40 $DIGIT) ;;
		*) printf '%s\trefs/tags/%s\n' $(repeat 40 $DIGIT) $4 $(repeat 40 0) x/$4 ;;
		esac`,
	"crane": `echo sha256:$(repeat 64 $DIGIT)`,
	"curl": `case $2 in
		*%2Bk3s?/sha256sum-amd64.txt) files='k3s k3s-airgap-images-amd64.tar k3s-airgap-images-amd64.tar.zst' ;;
		*%2Bk3s?/sha256sum-arm64.txt) files='k3s-arm64 k3s-airgap-images-arm64.tar.zst' ;;
		esac
		for file in $files; do echo "$(repeat 64 $DIGIT)  $file"; done`,
	"cosign": `echo "$*" >>cosign.log; [ $1 != sign-blob ] || : >$4`,
}

// checkout is a temporary repository with the release scripts.
type checkout struct {
	t    *testing.T
	root string
}

func newCheckout(t *testing.T, files map[string]string) checkout {
	t.Helper()
	c := checkout{t, t.TempDir()}
	c.write(versionPath, "\tDefaultVersion = \"v1.2.3+k3s1\"\n")
	for path, text := range files {
		c.write(path, text)
	}
	for tool, script := range standIns {
		c.write("bin/"+tool, "#!/bin/sh\n[ \"$BROKEN\" != "+tool+" ] || exit 1\n"+
			"repeat() { printf %0$1d 0 | tr 0 $2; }\n"+script+"\n")
	}
	require.NoError(t, os.MkdirAll(filepath.Join(c.root, "deploy/release"), 0o755))
	for _, script := range []string{"channel", "pin", "refresh", "sign", "signing.sh"} {
		testcache.DependOn(t, script)
		source, err := filepath.Abs(script)
		require.NoError(t, err)
		require.NoError(t, os.Symlink(source, filepath.Join(c.root, "deploy/release", script)))
	}
	return c
}

func (c checkout) write(path, text string) {
	c.t.Helper()
	path = filepath.Join(c.root, path)
	require.NoError(c.t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(c.t, os.WriteFile(path, []byte(text), 0o755))
}

func (c checkout) read(path string) string {
	c.t.Helper()
	return readFile(c.t, filepath.Join(c.root, path))
}

// run runs a shell command in the checkout, with the scripts and the stand-ins in PATH.
func (c checkout) run(command string) (output string, err error) {
	cmd := exec.CommandContext(c.t.Context(), "sh", "-c", command)
	cmd.Dir = c.root
	cmd.Env = []string{"DIGIT=a", "PATH=" + c.root + "/deploy/release:" + c.root + "/bin:" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (c checkout) mustRun(command string) {
	c.t.Helper()
	output, err := c.run(command)
	require.NoError(c.t, err, output)
}

func (c checkout) mustFail(command, mention string) {
	c.t.Helper()
	output, err := c.run(command)
	require.Error(c.t, err, output)
	require.Contains(c.t, output, mention)
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

func TestPin_PinsAndUpdatesActionsAndImages(t *testing.T) {
	workflow := func(v1, v2, image string) string {
		return `# uses: a/comment@v1
    container: debian:12` + image + `
    container:
      image: registry.example:5000/a/b:1` + image + ` # why
    steps:
      - uses: actions/cache/restore@` + v1 + `v1

      - run: printf '%s\n' "$HOME" *
        uses: actions/checkout@` + v2 + "v2\n"
	}
	c := newCheckout(t, map[string]string{workflowPath: workflow("", "", "")})
	c.mustFail("pin --check", workflowPath+":6:")
	require.Equal(t, workflow("", "", ""), c.read(workflowPath))

	for _, digit := range []string{"a", "b"} {
		c.mustRun("DIGIT=" + digit + " pin")
		pin := commit(digit) + " # "
		require.Equal(t, workflow(pin, pin, "@sha256:"+digest(digit)), c.read(workflowPath))
	}
	c.mustRun("rm -r bin && pin --check")
}

func TestPin_KeepsK3sChecksumsUntilVersionChanges(t *testing.T) {
	checksums := func(digit, version string) string {
		prefix := digest(digit) + "  " + version
		return prefix + "/k3s\n" + prefix + "/k3s-arm64\n" +
			prefix + "/k3s-airgap-images-amd64.tar.zst\n" + prefix + "/k3s-airgap-images-arm64.tar.zst\n"
	}
	c := newCheckout(t, nil)
	c.mustFail("pin --check", checksumsPath)
	c.mustRun("pin && DIGIT=b pin")
	require.Equal(t, checksums("a", "v1.2.3+k3s1"), c.read(checksumsPath))

	c.write(versionPath, "\tDefaultVersion = \"v1.2.3+k3s2\"\n")
	c.mustFail("pin --check", checksumsPath)
	c.mustFail("BROKEN=curl pin", "v1.2.3+k3s2")
	c.mustRun("DIGIT=b pin")
	require.Equal(t, checksums("b", "v1.2.3+k3s2"), c.read(checksumsPath))
}

func TestPin_LeavesWorkflowUnchangedIfLookupFails(t *testing.T) {
	const workflow = "  - uses: a/b@v1\n  image: debian:12\n  - uses: a/b@v0\n  - run: true\n"
	c := newCheckout(t, map[string]string{workflowPath: workflow})
	for command, mention := range map[string]string{"BROKEN=git pin": "v1", "BROKEN=crane pin": "debian:12", "pin": "v0"} {
		c.mustFail(command, mention)
		require.Equal(t, workflow, c.read(workflowPath))
	}
}

func TestPinCheck_RefusesEveryUnpinnedForm(t *testing.T) {
	c := newCheckout(t, nil)
	c.mustRun("pin")
	for _, line := range []string{
		"- uses: a/b@v1",
		"- uses: a/b@abcdef1",
		"- uses: a/b@v1 # a/b@" + commit("a"),
		"- uses: a/b@" + commit("a") + "-branch",
		`- "uses": "a/b@v1"`,
		"- {name: x, uses: a/b@v1}",
		"- uses:",
		"- uses: docker://alpine:3",
		"- uses: ./local",
		"container: debian:12",
		"container: {image: debian}",
		"image: ${{ matrix.image }}",
		"image: debian:12 # @sha256:" + digest("a"),
	} {
		c.write(".github/workflows/other.yaml", "jobs:\n  "+line)
		c.mustFail("pin --check", "other.yaml:2:")
	}
}

func TestPin_HandlesTheRepositorysWorkflows(t *testing.T) {
	files := map[string]string{versionPath: readFile(t, "../../"+versionPath)}
	workflows, err := filepath.Glob("../../.github/workflows/*")
	require.NoError(t, err)
	require.NotEmpty(t, workflows)
	for _, path := range workflows {
		files[strings.TrimPrefix(path, "../../")] = readFile(t, path)
	}
	newCheckout(t, files).mustRun("pin && pin --check")
}

// digests returns what the signing job receives from a build.
func digests() map[string]string {
	return map[string]string{
		"build/release/SHA256SUMS": digest("1") + "  muster-os-amd64.raw.zst\n",
		"build/release/images.txt": "r.example:5000/m/os:v1@sha256:" + digest("2") + "\n" +
			"r.example:5000/m/relay:v1@sha256:" + digest("3") + "\n",
	}
}

const signKeyless = "COSIGN_KEY=keyless REGISTRY=r.example:5000/m sign"

func TestSign_NeedsOnlyDigests(t *testing.T) {
	const signBlob = "sign-blob build/release/SHA256SUMS --bundle build/release/SHA256SUMS.sigstore.json --yes"
	c := newCheckout(t, digests())
	c.mustRun(signKeyless)
	require.Equal(t, "sign r.example:5000/m/os@sha256:"+digest("2")+" --yes\n"+
		"sign r.example:5000/m/relay@sha256:"+digest("3")+" --yes\n"+signBlob+"\n", c.read("cosign.log"))

	c.mustRun("rm cosign.log build/release/images.txt && COSIGN_KEY=my.key sign")
	require.Equal(t, signBlob+" --key my.key --use-signing-config=false --tlog-upload=false\n", c.read("cosign.log"))
}

func TestSign_RefusesAnythingButDigestsOfTheRelease(t *testing.T) {
	for name, bad := range map[string]struct{ file, line string }{
		"a cloud-config":     {"SHA256SUMS", "#cloud-config"},
		"a path":             {"SHA256SUMS", digest("1") + "  ../muster"},
		"a tag":              {"images.txt", "r.example:5000/m/os:v1"},
		"another repository": {"images.txt", "r.example:5000/m/other:v1@sha256:" + digest("2")},
		"another registry":   {"images.txt", "r-example:5000/m/os:v1@sha256:" + digest("2")},
	} {
		t.Run(name, func(t *testing.T) {
			files := digests()
			files["build/release/"+bad.file] += bad.line
			c := newCheckout(t, files)
			c.mustFail(signKeyless, bad.file)
			require.NoFileExists(t, filepath.Join(c.root, "cosign.log"))
		})
	}
}

func TestWorkflow_SignsOnlyInProtectedJob(t *testing.T) {
	var workflow struct {
		On          map[string]any
		Permissions map[string]string
		Jobs        map[string]struct {
			Environment string
			Container   any
			Permissions map[string]string
			Steps       []struct{ Uses, Run string }
		}
	}
	require.NoError(t, yaml.Unmarshal([]byte(readFile(t, "../../"+workflowPath)), &workflow))
	require.NotContains(t, workflow.On, "workflow_call", "a caller in any repository would get this workflow's identity")
	require.Equal(t, map[string]string{"contents": "read"}, workflow.Permissions)
	for name, job := range workflow.Jobs {
		require.Equal(t, name == "sign", job.Permissions["id-token"] == "write", name)
		require.Equal(t, name == "publish", job.Permissions["contents"] == "write", name)
	}

	sign := workflow.Jobs["sign"]
	require.Equal(t, "release", sign.Environment)
	require.Nil(t, sign.Container)
	require.Equal(t, "deploy/release/pin --check", sign.Steps[1].Run, "directly after the checkout")
	require.Contains(t, sign.Steps[len(sign.Steps)-1].Run, "deploy/release/channel", "sites upgrade only once all else is signed")
	for _, step := range sign.Steps {
		require.NotRegexp(t, "download-artifact|cache", step.Uses)
		require.NotContains(t, step.Run, "${{", "the build's outputs must not become a part of a script")
	}
}

func TestPublishedPolicy_AcceptsOnlyReleaseTags(t *testing.T) {
	const workflow = "https://github.com/muster-edge/muster/" + workflowPath
	require.Contains(t, readFile(t, "../../docs/tutorials/quick-start.md"), workflow+"@refs/tags/$version")

	page := readFile(t, "../../docs/reference/release.md")
	policy := regexp.MustCompile(`certificate-identity-regexp: (.+)`).FindStringSubmatch(page)
	require.NotNil(t, policy)
	require.Regexp(t, policy[1], workflow+"@refs/tags/v1.2.3-rc.1")
	// A ruleset for v* does not cover a tag with a slash.
	for _, ref := range []string{"refs/heads/v1", "refs/pull/1/merge", "refs/tags/test", "refs/tags/v1/x"} {
		require.NotRegexp(t, policy[1], workflow+"@"+ref)
	}
}
