package pack

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/bundle"
)

func findIn(manifests string) ([]Image, error) {
	objects, err := parseManifests([]byte(manifests))
	if err != nil {
		return nil, err
	}
	p := Plan{images: map[string]Image{}, options: Options{Warn: func(string) {}}}
	err = p.findImages(&chart{first: objects})
	return p.Images(), err
}

func namesOf(images []Image, action Action) (names []string) {
	for _, i := range images {
		if i.Action == action {
			names = append(names, i.Name)
		}
	}
	return names
}

func TestFindImages_CoversPodsAtAnyDepthAndOperands(t *testing.T) {
	images, err := findIn(`
# Source: empty.yaml
---
kind: CronJob
spec:
  jobTemplate: {spec: {template: {spec: {
    initContainers: [{image: init}], containers: [{image: "a.example/main:1"}, {name: patched}],
    volumes: [{image: {reference: "a.example/model:1"}}, {emptyDir: {}}]}}}}
---
kind: List
items: [{kind: Pod, spec: {containers: [{image: "docker.io/library/init:latest"}]}}]
---
{kind: Prometheus, spec: {image: "a.example/prometheus:3"}}
---
{kind: Cluster, spec: {imageName: "a.example/postgres:18"}}
---
{kind: VirtualMachine, spec: {image: "a.example:5000/debian", containers: 3}}
---
{apiVersion: kyverno.io/v1, kind: ClusterPolicy, spec: {pattern: {containers: [{image: "!*:latest"}]}}}
---
{kind: ConfigMap, data: {image: "logo.png", pod: "containers: [{image: text}]"}}
---
{kind: CustomResourceDefinition, spec: {default: {containers: [{image: example}]}}}
`)
	require.NoError(t, err)
	require.Equal(t, []string{
		"a.example/main:1", "a.example/model:1", "a.example/postgres:18", "a.example/prometheus:3",
		"docker.io/library/init:latest",
	}, namesOf(images, Include))

	_, err = findIn(pod("nginx:"))
	require.ErrorContains(t, err, `Pod/p: invalid image name`)
}

func TestFindImages_ProposesCandidates(t *testing.T) {
	const hub, digest = "docker.io/library/", "@sha256:0000000000000000000000000000000000000000000000000000000000000000"
	for fields, want := range map[string][]string{
		`args: [--reloader=a.example/reloader:1]`:                          {"a.example/reloader:1"},
		`args: [--engine-image, "engine:1", --peer, "db:5432"]`:            {hub + "engine:1"},
		`args: ["run --helper-image busybox --peer db:5432"]`:              {hub + "busybox:latest"},
		`args: ["--x=a.example/a:1,a.example:5000/b:2"]`:                   {"a.example/a:1", "a.example:5000/b:2"},
		`args: [--x=a` + digest + `]`:                                      {hub + "a" + digest},
		`env: [{name: RELATED_IMAGE_DB, value: "postgres:18"}]`:            {hub + "postgres:18"},
		`env: [{name: HELPER_IMAGE, value: busybox}]`:                      {hub + "busybox:latest"},
		`env: [{name: IMAGES, value: "4.2=broker:4.2\n4.3=broker:4.3\n"}]`: {hub + "broker:4.2", hub + "broker:4.3"},
		`data: {pod: "spec:\n  containers:\n  - image: busybox\n"}`:        {hub + "busybox:latest"},
		`data: {json: '{"sidecar":{"image":"proxy:1"}}'}`:                  {hub + "proxy:1"},
		`data: {toml: "[runner]\nimage = \"alpine\"\n"}`:                   {hub + "alpine:latest"},
		`data: {template: "{{ if .X }}\nimage: proxy:1\n{{ end }}"}`:       {hub + "proxy:1"},
		`spec: {valuesContent: "image:\n  name: org/web\n  tag: v1\n"}`:    {"docker.io/org/web:v1"},
		`spec: {image: {registry: a.example, repository: db, tag: 18}}`:    {"a.example/db:18"},
		`spec: {x: {repository: a.example, image: driver, version: "5"}}`:  {"a.example/driver:5"},
		`spec: {image: {repository: a.example/db}}`:                        {"a.example/db:latest"},
		`spec: {images: [{major: 18, image: "a.example/db:18"}]}`:          {"a.example/db:18"},
		`metadata: {annotations: {inject/proxy: "a.example/proxy:1"}}`:     {"a.example/proxy:1"},

		`kind: CustomResourceDefinition, spec: {description: "as a/b:1", image: {default: "db:1"}}`: {hub + "db:1"},

		`args: ["https://a.example/x:1", "unix:/run/a:b", "/data/a:ro", "$(REGISTRY)/a:1", "10.0.0.0/8:53"]`: nil,
		`env: [{name: DB, value: "postgres:5432"}, {name: DSN, value: "user:pass@db:5432/shop"}]`:            nil,
		`env: [{name: IMAGE_PULL_SECRET, value: login}, {name: PULL_IMAGE, value: "true"}]`:                  nil,
		`data: {image: logo.png, rule: 'sum(cpu{image!="",job="a"})', text: "the image is large"}`:           nil,
		`spec: {repository: "https://a.example/charts", version: 1.0.0}`:                                     nil,
		`kind: Secret, stringData: {login: "org/user:password"}`:                                             nil,
		`spec: {containers: [{image: "a/b:1", args: ["--image=a/b:1"]}]}`:                                    nil,
	} {
		images, err := findIn("{" + fields + "}")
		require.NoError(t, err, fields)
		assert.Equal(t, want, namesOf(images, Undecided), fields)
	}
}

func TestPack_RequiresADecisionForEachCandidate(t *testing.T) {
	r := startRegistry(t)
	r.push(t, "engine:1", "engine")
	const operator = `{apiVersion: v1, kind: ConfigMap, metadata: {name: op},
  data: {engine: %s/engine:1, gpu: a/gpu:1}}`
	files := map[string]string{
		"op.yaml":     fmt.Sprintf(operator, r.host),
		"bundle.yaml": "version: v1\ncharts: [{name: op, namespace: a, manifests: op.yaml}]\nskip_images: [a/gpu:1]\n",
	}
	dir := writeFiles(t, files)
	_, err := pack(t, dir, nil)
	require.ErrorIs(t, err, ErrSpec)
	require.ErrorContains(t, err, "\n  - "+r.host+"/engine:1  # op: ConfigMap/op, engine")
	require.NotContains(t, err.Error(), "gpu")
	require.NoDirExists(t, dir+"/out")

	files["bundle.yaml"] += "images: [" + r.host + "/engine:1]"
	dir = writeFiles(t, files)
	_, err = pack(t, dir, nil)
	require.NoError(t, err)
	require.Equal(t, []string{r.host + "/engine:1"}, imageNames(openComplete(t, dir+"/out").Application))
}

func FuzzFindImages(f *testing.F) {
	f.Add(pod("nginx"))
	f.Add(`{args: [--image, "a:1"], data: {a: "image:\n  repository: b\n  tag: 1"}}`)
	f.Fuzz(func(t *testing.T, text string) {
		images, _ := findIn(text)
		for _, i := range images {
			normal, err := bundle.NormalizeName(i.Name)
			require.NoError(t, err)
			require.Equal(t, i.Name, normal)
		}
	})
}
