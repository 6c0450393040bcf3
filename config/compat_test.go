package config

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twpayne/go-vfs/v5"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/internal/systemtest"
)

// These tests cover configurations that users wrote for Kairos (field case 15).

// trickyTexts are file contents that a YAML round trip can corrupt.
var trickyTexts = map[string]string{
	"nothing":                       "",
	"a line break":                  "\n",
	"a first line that is indented": "      /\\\n  site 7\n",
	"all lines indented":            "    a\n    b\n",
	"an empty line and an indent":   "\n  a\n",
	"a space":                       " ",
	"spaces at the ends of lines":   "a  \n  \nb ",
	"tabs":                          "\ta:\n\t\tb\t\n",
	"no line break at the end":      "a\nb",
	"three at the end":              "a\n\n\n",
	"line breaks of Windows":        "a\r\nb\r\n",
	"line breaks of Macs":           "a\rb\r",
	"line breaks of Unicode":        "a\u0085b\u2028c\u2029d\n",
	"a mark in front":               "\ufeffa\n",
	"characters of control":         "\x01\x07\x1b[31m\x7f\u0080\n",
	"letters of all kinds":          "Zürich, 東京, עברית, 👩‍🔧\n",
	"what YAML reads as its own":    "---\n- a: &b *c\n# d\n%e\n...\n'f' \"g\" !h |2\n",
	"what looks like a number":      "0644",
	"what looks like nothing":       "~",
	"a very long line":              strings.Repeat("long ", 8_000) + "\n",
	"a template of Prometheus":      "{{ define \"title\" }}{{ .CommonLabels.job }}{{ end }}\n{{- /* }} */ -}}\n",
	"a template of docker":          "docker ps --format '{{ .Names }}'\n",
	"a template too long to check":  strings.Repeat("{{ .Names }}\n", 3_000),
	"a template of K3s":             "{{ template \"base\" . }}\n\n[plugins]\n  a = 1\n",
}

func TestWriteFiles_PreservesTrickyText(t *testing.T) {
	for name, text := range trickyTexts {
		t.Run(name, func(t *testing.T) { requireWritten(t, text) })
	}
}

func TestWriteFiles_PreservesArbitraryText(t *testing.T) {
	letters := []rune(" \t\n\r\\\"'#:-|>&*!%@`{}[],?a0~ä\u0085\u00a0\u2028\u2029\ufeff\x00\x1b\x7f\U0001f680")
	rapid.Check(t, func(t *rapid.T) {
		text := string(rapid.SliceOf(rapid.SampledFrom(letters)).Draw(t, "text"))
		c, _, err := Parse("c.yaml",
			[]byte("#cloud-config\nwrite_files: [{path: /a, content: "+escape(text)+"}]\n"), nil)
		require.NoError(t, err)
		stages, err := c.Stages().Steps()
		require.NoError(t, err)
		require.Equal(t, text, stages["boot"][0].Files[0].Content)
	})
}

// escape returns a YAML string in which every character is escaped.
func escape(text string) string {
	var out strings.Builder
	for _, r := range text {
		fmt.Fprintf(&out, `\U%08x`, r)
	}
	return `"` + out.String() + `"`
}

// requireWritten checks that the boot stage writes text unchanged: with write_files, with a step, and from base64.
func requireWritten(t *testing.T, text string) {
	t.Helper()
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	c := mustLoad(t, fmt.Sprintf(`#cloud-config
write_files: [{path: %[1]s/cloud-init, content: %[2]s}]
stages: {boot: [{files: [{path: %[1]s/step, permissions: 0644, content: %[2]s}, {path: %[1]s/encoded, encoding: b64, content: %[3]q}]}]}
`, dir, escape(text), base64.StdEncoding.EncodeToString([]byte(text))))
	require.NoError(t, steps.Runner{Log: slog.New(slog.DiscardHandler)}.RunStage(t.Context(), "boot", c.Stages()))
	for _, name := range []string{"cloud-init", "step", "encoded"} {
		written, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, text, string(written), name)
	}
}

// mustLoad loads a single-file configuration as a machine would.
func mustLoad(t *testing.T, text string) *Config {
	t.Helper()
	c, _ := load(t, Sources{
		Files:   []string{write(t, map[string]string{"c.yaml": text}) + "/c.yaml"},
		Machine: func() template.Machine { return template.Machine{ID: "0123456789abcdef0123456789abcdef"} },
	})
	return c
}

// A case from the field: one file's content starts with spaces, and must not break the steps of another file.
func TestWriteFiles_LeadingSpacesDoNotBreakOtherSteps(t *testing.T) {
	systemtest.Needs(t, "root")
	out := t.TempDir()
	dir := write(t, map[string]string{
		"a.yaml": "#cloud-config\nstages:\n  boot:\n  - files:\n    - path: " + out +
			"/issue\n      permissions: 0644\n      content: |2\n            /\\\n        site 7\n",
		"b.yaml": "#cloud-config\nruncmd: [touch " + out + "/ann]\n",
	})
	c, _ := load(t, Sources{Dirs: []string{dir}})
	require.NoError(t, steps.Runner{Log: slog.New(slog.DiscardHandler)}.RunStage(t.Context(), "boot", c.Stages()))
	written, err := os.ReadFile(out + "/issue")
	require.NoError(t, err)
	require.Equal(t, "    /\\\nsite 7\n", string(written))
	require.FileExists(t, out+"/ann")
}

func TestWriteFiles_DecodesBinaryContent(t *testing.T) {
	systemtest.Needs(t, "root")
	every := make([]byte, 0, 512)
	for i := range 512 {
		every = append(every, byte(i))
	}
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err := w.Write(every)
	require.NoError(t, err)
	require.NoError(t, w.Close())

	dir := t.TempDir()
	c := mustLoad(t, fmt.Sprintf(`#cloud-config
write_files:
- {path: %[1]s/a, encoding: b64, content: %[2]s}
- {path: %[1]s/b, encoding: gz+b64, content: %[3]s}
stages: {boot: [{files: [{path: %[1]s/c, encoding: base64, content: %[2]s}, {path: %[1]s/d, encoding: gzip+base64, content: %[3]s}]}]}
`, dir, base64.StdEncoding.EncodeToString(every), base64.StdEncoding.EncodeToString(packed.Bytes())))
	require.NoError(t, steps.Runner{Log: slog.New(slog.DiscardHandler)}.RunStage(t.Context(), "boot", c.Stages()))
	for _, name := range []string{"a", "b", "c", "d"} {
		written, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		require.Equal(t, every, written, name)
	}
}

func TestSSHHardened_AcceptsEverySpelling(t *testing.T) {
	c := mustLoad(t, "#cloud-config\ninstall.ssh_hardening: true\nssh_authorized_keys: [a]\n")
	require.True(t, c.Stages().SSHHardened())
	require.False(t, mustLoad(t, "#cloud-config\nssh_authorized_keys: [a]\n").Stages().SSHHardened())
	for _, also := range []string{"install.ssh_hardening: yes", "install.ssh_hardening: 'on'", "ssh_pwauth: off", "ssh_pwauth: 0"} {
		require.True(t, mustLoad(t, "#cloud-config\n"+also+"\nssh_authorized_keys: [a]\n").Stages().SSHHardened(), also)
	}
}

func TestLoad_K3sWithoutTokenIsStandalone(t *testing.T) {
	c := mustLoad(t, "#cloud-config\nk3s: {enabled: true}\n")
	require.True(t, c.IsStandalone())
	require.Equal(t, 1, c.P2P.MinimumNodes)
	require.Equal(t, VPN{}, c.P2P.VPN, "a standalone node uses the LAN")

	withLAN := mustLoad(t, "#cloud-config\nk3s: {enabled: true}\np2p: {lan: 192.168.56.0/24}\n")
	require.Equal(t, []string{"192.168.56.0/24"}, withLAN.P2P.LAN, "a standalone node may have several NICs")

	c = mustLoad(t,
		"#cloud-config\np2p: {role: worker, minimum_nodes: 3, auto: {ha: {master_nodes: 2}}}\nk3s.enabled: true\n")
	require.True(t, c.IsStandalone())
	require.Equal(t, 1, c.P2P.MinimumNodes)
	require.Equal(t, 1, c.P2P.Masters())
	require.Empty(t, c.P2P.Role, "mesh settings are ignored without a token")

	require.False(t, mustLoad(t, "#cloud-config\nk3s: {enabled: true}\np2p.network_token: b3RwOg\n").IsStandalone())
	require.False(t, mustLoad(t, "#cloud-config\nhostname: a\n").IsStandalone())
}

func TestLoad_RendersTemplatesLikeKairos(t *testing.T) {
	machine := template.Machine{ID: "fedcba9876543210fedcba9876543210", Values: map[string]any{
		"product": map[string]any{"uuid": "4c4c4544-0042", "serial": "A 1&b=c"},
		"network": []any{map[string]any{"macaddress": "52:54:00:12:34:56"}},
	}}
	for text, want := range map[string]string{
		"box-{{ trunc 4 .MachineID }}":      "box-fedc",
		"Box-{{ .UUID | upper | trunc 8 }}": "box-a4dd4f55",
		"n{{ .ProtectedID | substr 0 6 }}":  "naab982",
		"{{ .Random }}":                     "a4dd4f5530f81d12361dd53d368782f1",
		"{{ if false }}a{{ end }}":          "",
		"{{ .ProtectedID }}":                "(refused)",
		"box-{{ .Values.product.uuid }}":    "(refused)", // available only in config_url
		"box-{{ trunc 4 .MachineId }}":      "(refused)",
		"box-{{ trunc 4 .MachineID }":       "(refused)",
	} {
		file := write(t, map[string]string{"c.yaml": "#cloud-config\nhostname: " + escape(text) + "\n"}) + "/c.yaml"
		c, _, err := Load(t.Context(), Sources{Files: []string{file}, Machine: func() template.Machine { return machine }})
		if want == "(refused)" {
			require.Error(t, err, text)
			continue
		}
		require.NoError(t, err, text)
		require.Equal(t, want, c.Hostname, text)
	}

	for text, want := range map[string]string{
		"https://d.example/{{ .Values.product.uuid }}":                                                        "https://d.example/4c4c4544-0042",
		"https://d.example/?serial={{ .Values.product.serial }}":                                              "https://d.example/?serial=A+1%26b%3Dc",
		"https://d.example/{{ (index .Values.network 0).macaddress }}":                                        "https://d.example/52%3A54%3A00%3A12%3A34%3A56",
		"{{ if .Values.product }}https://d.example/{{ required \"a serial\" .Values.product.uuid }}{{ end }}": "https://d.example/4c4c4544-0042",
	} {
		file := write(t, map[string]string{"c.yaml": "#cloud-config\nconfig_url: " + escape(text) + "\n"}) +
			"/c.yaml"
		c, warnings, err := Load(t.Context(), Sources{
			Files: []string{file}, Machine: func() template.Machine { return machine },
			Fetcher: fakeFetcher{want: "#cloud-config\nhostname: found\n"},
		})
		require.NoError(t, err, text)
		require.Empty(t, warnings, text)
		require.Equal(t, "found", c.Hostname, text)
	}

	// If the machine lacks a value, it warns and treats the configuration as incomplete, as if the server were
	// unreachable.
	file := write(t, map[string]string{"c.yaml": "#cloud-config\nconfig_url: https://h/{{ .Values.board.serial }}\n"}) +
		"/c.yaml"
	c, warnings := load(t,
		Sources{Files: []string{file}, Machine: func() template.Machine { return machine }, Fetcher: fakeFetcher{}})
	require.True(t, c.Incomplete())
	require.Len(t, warnings, 1)
	require.Equal(t, "ignored: the URL refers to Values.board.serial, which is undefined", warnings[0].Text)
}

func TestInstallMounts_BecomeRootfsStep(t *testing.T) {
	c := mustLoad(t, "#cloud-config\ninstall: {bind_mounts: [/var/lib/a, /etc/b], ephemeral_mounts: [/usr/share/c]}\n")
	stages, err := c.Stages().Steps()
	require.NoError(t, err)
	require.Equal(t, map[string]string{
		"CUSTOM_BIND_MOUNTS": "/var/lib/a /etc/b", "CUSTOM_EPHEMERAL_MOUNTS": "/usr/share/c",
	}, stages["rootfs"][0].Environment)
}

func TestForeignKeys_AreUniqueAndHaveEffectOrHint(t *testing.T) {
	seen := make(map[string]bool)
	for _, o := range slices.Concat(kairosKeys, cloudInitOnlyKeys) {
		require.NotEqual(t, o.Effect == "", o.Hint == "",
			"%v: either it does something, or something is to be done instead", o.Keys)
		for _, key := range o.Keys {
			require.False(t, seen[o.path(key)], key)
			require.Nil(t, keyTree.children[o.path(key)], key)
			seen[o.path(key)] = true
		}
	}
	for _, kind := range stagespec.Kinds {
		require.NotEqual(t, kind.When == "", kind.Hint == "", "%v", kind.Names)
	}
}

// nopShell is a Shell in which every command succeeds.
type nopShell struct{}

func (nopShell) Run(context.Context, string) (string, error) { return "", nil }

// applyUsers resets /etc as a reboot does, runs the stages that create users, and returns /etc/passwd. yip writes
// entities to the literal path, bypassing the virtual file system.
func applyUsers(t *testing.T, root string, c *Config) string {
	t.Helper()
	systemtest.Needs(t, "root")
	for name, text := range map[string]string{
		"passwd": "root:x:0:0:root:/root:/bin/sh\n", "group": "root:x:0:\nadmin:x:900:\n", "shadow": "root:*:1::::::\n",
	} {
		require.NoError(t, os.MkdirAll(root+"/etc", 0o755))
		require.NoError(t, os.WriteFile(filepath.Join(root, "etc", name), []byte(text), 0o600))
	}
	files := vfs.NewPathFS(vfs.OSFS, root)
	for _, stage := range []string{"initramfs", "boot"} {
		r := steps.Runner{Shell: nopShell{}, FS: files, Log: slog.New(slog.DiscardHandler)}
		require.NoError(t, r.RunStage(t.Context(), stage, c.Stages()))
	}
	passwd, err := os.ReadFile(root + "/etc/passwd")
	require.NoError(t, err)
	return string(passwd)
}

// kairos#1919: there are several ways to define users, and it is unclear which of them survive a reboot.
func TestUsers_AreCreatedOnEveryBootInAnySyntax(t *testing.T) {
	root := t.TempDir()
	c := mustLoad(t, `#cloud-config
users: [{name: muster-top, groups: [admin], passwd: a}]
stages:
  initramfs:
  - users: {muster-map: {groups: [admin]}}
  - users: [{name: muster-list, groups: [admin]}]
  - ensure_entities: [{path: `+root+`/etc/passwd, entity: "kind: user\nusername: muster-entity\npassword: x\nuid: 1500\ngid: 900\nhomedir: /\nshell: /bin/sh\n"}]
`)
	first := applyUsers(t, root, c)
	for _, name := range []string{"muster-top", "muster-map", "muster-list", "muster-entity"} {
		require.Equal(t, 1, strings.Count(first, "\n"+name+":"), first)
	}
	require.Equal(t, first, applyUsers(t, root, c), "UIDs are stable across reboots")
	without := applyUsers(t, root, mustLoad(t, "#cloud-config\nusers: [{name: muster-top}]\n"))
	require.NotContains(t, without, "muster-map", "a removed user does not exist after a reboot")
}

// kairos#2949: a removed user disappears from /etc, but the home directory persists.
func TestUsers_DoNotInheritRemovedUsersUID(t *testing.T) {
	root := t.TempDir()
	applyUsers(t, root, mustLoad(t, "#cloud-config\nusers: [{name: muster-old, passwd: a}]\n"))
	next := mustLoad(t, "#cloud-config\nusers: [{name: muster-new, passwd: a}, {name: muster-also, passwd: a}]\n")
	require.Contains(t, applyUsers(t, root, next), "\nmuster-new:x:1002:1002:")
	require.Contains(t, applyUsers(t, root, next), "\nmuster-also:x:1001:1001:", "the user keeps its UID and GID")
	back := mustLoad(t, "#cloud-config\nusers: [{name: muster-old, passwd: a}]\n")
	require.Contains(t, applyUsers(t, root, back), "\nmuster-old:x:1000:1000:")
}

// coreos/bugs#2307: a command that is meant to run once runs on every boot.
func TestStages_IfFilesRunsCommandOnce(t *testing.T) {
	dir := t.TempDir()
	c := mustLoad(t, `#cloud-config
runcmd: [echo each >>`+dir+`/out]
stages: {boot: [{if_files: {none: [`+dir+`/done]}, commands: [echo once >>`+dir+`/out, touch `+dir+`/done]}]}
`)
	for range 3 {
		require.NoError(t, steps.Runner{Log: slog.New(slog.DiscardHandler)}.RunStage(t.Context(), "boot", c.Stages()))
	}
	output, err := os.ReadFile(dir + "/out")
	require.NoError(t, err)
	require.Equal(t, "each\nonce\neach\neach\n", string(output))
}

func TestStages_HostnameTemplateIsStable(t *testing.T) {
	c := mustLoad(t, "#cloud-config\nstages: {initramfs: [{hostname: 'Till-{{ trunc 4 .Random }}'}]}\n")
	require.Regexp(t, "^till-[0-9a-f]{4}$", c.Stages().Hostname())
	require.Equal(t, c.Stages().Hostname(), c.Stages().Hostname())
}

func (o foreignKeys) path(key string) string {
	if o.Block == "" {
		return key
	}
	return o.Block + "." + key
}
