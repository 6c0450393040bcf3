package config

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/k3s/flags"
)

// The transcripts cover every error and warning. Each has the input between === and ---, followed by the messages of
// Parse.
func TestParse_ReportsProblemsWithPositions(t *testing.T) {
	checkTranscript(t, "testdata/validate.txt")
}

func TestParse_ReportsProblemsInKairosConfigurations(t *testing.T) {
	checkTranscript(t, "testdata/kairos.txt")
}

func checkTranscript(t *testing.T, path string) {
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	sections := strings.Split(string(data), "\n=== ")
	out := []string{sections[0]}
	for _, section := range sections[1:] {
		name, rest, _ := strings.Cut(section, "\n")
		input, _, found := strings.Cut(rest, "\n---\n")
		require.True(t, found, name)
		output := transcript(input + "\n")
		if strings.HasPrefix(name, "refused") {
			require.Contains(t, output, "error: ", name)
		}
		out = append(out, name+"\n"+input+"\n---\n"+output)
	}
	golden(t, path, strings.Join(out, "\n=== "))
}

func transcript(input string) string {
	_, warnings, err := Parse("c.yaml", []byte(input), checkTestToken)
	var output strings.Builder
	for _, w := range warnings {
		fmt.Fprintf(&output, "warning: %s\n", w)
	}
	if err != nil {
		for line := range strings.SplitSeq(err.Error(), "\n") {
			fmt.Fprintf(&output, "error: %s\n", line)
		}
	}
	return output.String()
}

func TestParse_RejectsFileThatIsNotCloudConfig(t *testing.T) {
	deep := "#cloud-config\na: " + strings.Repeat("[", tree.MaxDepth+2) + strings.Repeat("]", tree.MaxDepth+2)
	bomb := "#cloud-config\na0: &a0 [1,1,1,1,1,1,1,1,1,1]\n"
	for i := 1; i < 9; i++ {
		bomb += fmt.Sprintf("a%d: &a%d [%s]\n",
			i, i, strings.TrimSuffix(strings.Repeat(fmt.Sprintf("*a%d,", i-1), 10), ","))
	}
	for name, c := range map[string]struct{ input, want string }{
		"nothing":         {"", "c: the file is empty; the first line must be #cloud-config"},
		"white space":     {" \n\t\n", "c: the file is empty; the first line must be #cloud-config"},
		"mark alone":      {"\xef\xbb\xbf", "c: the file is empty; the first line must be #cloud-config"},
		"header alone":    {"#cloud-config", "c: the file contains only a header"},
		"header and null": {"#cloud-config\n~\n", "c: the file contains only a header"},
		"no header":       {"p2p:\n  dns: true\n", "c:1:1: the first line must be #cloud-config"},
		"header too late": {"p2p:\n#cloud-config\n", "c:1:1: the first line must be #cloud-config"},
		"header far below": {
			strings.Repeat("#\n", 10) + "#cloud-config\np2p:\n", "c:1:1: the first line must be #cloud-config",
		},
		"header with space": {
			"# cloud-config\np2p:\n",
			"c:1:1: the first line must be #cloud-config; line 1 is similar, but must be exactly #cloud-config",
		},
		"header misspelt": {
			"#cloud_confg\np2p:\n",
			"c:1:1: the first line must be #cloud-config; line 1 is similar, but must be exactly #cloud-config",
		},
		"a list": {
			"#cloud-config\n- p2p\n", "c:2:1: the file must be a map of blocks such as \"p2p:\", got a list",
		},
		"a word": {
			"#cloud-config\nnetwork_token=SECRET\n",
			"c:2:1: the file must be a map of blocks such as \"p2p:\", got a string",
		},
		"a script": {
			"#!/bin/sh\n# hello\necho\n",
			"c:1:1: the first line must be #cloud-config; scripts are not supported, so move the commands to runcmd",
		},
		"MIME": {
			"Content-Type: multipart/mixed; boundary=\"x\"\nMIME-Version: 1.0\n\n--x\n",
			"c:1:1: the first line must be #cloud-config; MIME messages are not supported, so merge the parts into one file",
		},
		"an include": {
			"#include\nhttp://config.example/\n",
			"c:1:1: the first line must be #cloud-config; use config_url to include another configuration",
		},
		"gzip":    {"\x1f\x8b\x08\x00", "c: the file is compressed; decompress it first"},
		"UTF-16":  {"\xff\xfe#\x00c\x00", "c: the file is UTF-16 (PowerShell's default); save it as UTF-8"},
		"Latin-1": {"#cloud-config\n# B\xfcro\n", "c: invalid UTF-8 on line 2; save the file as UTF-8"},
		"old Mac": {"#cloud-config\rhostname: x\r", "c: the file has CR line endings; save it with Unix (LF) line endings"},
		"too large": {
			"#cloud-config\n" + strings.Repeat("#", MaxSize), "c: the file exceeds the limit of 2097152 bytes",
		},
		"two documents": {
			"#cloud-config\np2p:\n---\np2p:\n", "c:3: a second YAML document starts here; only one is allowed",
		},
		"too deep":        {deep, "c:2:68: nested deeper than 64 levels"},
		"alias bomb":      {bomb, "c:6:38: more than 100000 values after alias expansion"},
		"alias of itself": {"#cloud-config\na: &a [*a, *a]\n", "c:2:8: nested deeper than 64 levels"},
	} {
		t.Run(name, func(t *testing.T) {
			_, warnings, err := Parse("c", []byte(c.input), nil)
			require.EqualError(t, err, c.want)
			require.Empty(t, warnings)
		})
	}
}

func TestParse_AcceptsHeaderAfterCommentsAndBOM(t *testing.T) {
	for _, start := range []string{
		"#cloud-config\n", "#kairos-config \r\n", "#node-config\n", "\xef\xbb\xbf#cloud-config\n",
		"## template: jinja\n#cloud-config\n", "\n\n#cloud-config\n",
	} {
		_, _, err := Parse("c", []byte(start+"hostname: n1\n"), nil)
		require.NoError(t, err, "%q", start)
	}
}

func TestParse_AcceptsKairosConfigurations(t *testing.T) {
	files, err := filepath.Glob("testdata/accepted/*.yaml")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	var out, outcomes strings.Builder
	for _, file := range files {
		data, err := os.ReadFile(file)
		require.NoError(t, err)
		config, warnings, err := Parse(filepath.Base(file), data, checkTestToken)
		require.NoError(t, err, file)
		for _, w := range warnings {
			fmt.Fprintln(&out, w)
		}
		fmt.Fprintln(&outcomes, filepath.Base(file))
		for _, o := range config.Summary() {
			fmt.Fprintf(&outcomes, "  %-11s %s\n", o.What, o.Text)
		}
	}
	golden(t, "testdata/accepted/warnings.txt", out.String())
	golden(t, "testdata/accepted/outcomes.txt", outcomes.String())
}

func TestInvalidError_PrintsAtMostFourLines(t *testing.T) {
	for n := 1; n <= 300; n++ {
		input := "#cloud-config\np2p:\n" + strings.Repeat("  dns: 7\n", 1)
		for i := 1; i < n; i++ {
			input += fmt.Sprintf("  unknown_%d_x: 1\n", i)
		}
		_, _, err := Parse("c", []byte(input), nil)
		require.LessOrEqual(t, strings.Count(err.Error(), "\n"), tree.MaxLines-1)
		var invalid *InvalidError
		require.ErrorAs(t, err, &invalid)
		require.Len(t, invalid.Problems, min(n, tree.MaxProblems))
		if n > tree.MaxLines {
			require.Contains(t, err.Error(), fmt.Sprintf("\nand %d more problems", n-tree.MaxLines+1))
		}
	}
}

// No message may contain a secret, even a misplaced one.
func TestParse_NeverLeaksSecretsInMessages(t *testing.T) {
	shapes := []string{
		"p2p:\n  network_token: %s\n",
		"p2p:\n  network_token: *%s\n",
		"p2p:\n  network_token: !%s x\n",
		"p2p:\n  network_token: [%s]\n",
		"p2p:\n  network_token:\n    %s: x\n",
		"p2p:\n  network_token: \"%s\n",
		"p2p:\n  network_token: {%s\n",
		"p2p:\n  network_token:%s\n",
		"p2p:\n  network_token:%s: x\n",
		"p2p:\n  network_token=%s: x\n",
		"p2p:\n  network_token:%s\n  dns: true\n",
		"p2p:\n  networktoken: %s\n",
		"p2p: %s\n",
		"p2p:\n  %s\n",
		"p2p:\n  role: %s\n  minimum_nodes: %s\n  replace_after: %s\n  dns: %s\n  network_id: '%s!'\n",
		"p2p:\n  bootstrap: [%s]\n  auto: %s\n",
		"p2p:\n  auto:\n    ha:\n      external_db: %s\n",
		"p2p:\n  auto:\n    ha:\n      external_db: foo://u:%s@h\n",
		"p2p:\n  vpn:\n    env:\n      EDGEVPNTOKEN: %s\n      X: [%s]\n",
		"k3s:\n  args: [\"--token=%s\", \"--token %s\", \"--agent-token '%s'\", \"-t=%s\"]\n",
		"k3s:\n  args: [{a: %s}]\n",
		"k3s:\n  args: %s\n",
		"k3s:\n  args: [--cluster-cidr=%s]\n",
		"k3s:\n  env:\n    K3S_TOKEN: %s\n    K3S_AGENT_TOKEN: [%s]\n",
		"k3s:\n  url: https://u:%s@h x\n  sha256: %s\n  binary: %s\n",
		"config_url: ftp://u:%s@h/\n",
		"hostname: %s!\n",
		"kubevip:\n  eip: %s\n  interface: %s:\n  version: %s %s\n",
		"stages:\n  boot:\n  - commands: %s\n",
		"stages: %s\n",
		"a: &%s b\na: 1\nc: *%s\n",
	}
	rapid.Check(t, func(t *rapid.T) {
		secret := rapid.StringMatching(`[A-Za-z0-9+/]{24,80}={0,2}`).Draw(t, "secret")
		shape := rapid.SampledFrom(shapes).Draw(t, "shape")
		input := "#cloud-config\n" + strings.ReplaceAll(shape, "%s", secret)
		_, warnings, err := Parse("c.yaml", []byte(input), func(token string) error {
			return errors.New("bad token " + token)
		})
		output := fmt.Sprint(warnings, err)
		if leaksSecret(output, secret) {
			t.Fatalf("%s\nsays %s", input, output)
		}
	})
}

func TestParse_RejectsReservedFlagsAndVariables(t *testing.T) {
	for _, block := range []string{"k3s", "k3s-agent"} {
		for name, reason := range flags.Reserved {
			for _, form := range []string{"--%s=x", "-%s", "--v=1 --%s x", "'--%s' x"} {
				input := fmt.Sprintf("#cloud-config\n%s:\n  args: [\"%s\"]\n", block, fmt.Sprintf(form, name))
				_, _, err := Parse("c", []byte(input), nil)
				require.EqualError(t, err, fmt.Sprintf("c:3:10: %s.args[0]: %s is reserved and must be removed: %s",
					block, flags.WithDashes(name), reason), input)
			}
		}
		for name, reason := range flags.ReservedEnv {
			_, _, err := Parse("c", fmt.Appendf(nil, "#cloud-config\n%s:\n  env: {%s: x}\n", block, name), nil)
			require.EqualError(t, err, fmt.Sprintf("c:3:9: %s.env.%s: is reserved and must be removed: %s", block, name, reason))
		}
	}
}

// sampleValue returns a valid value of a field, followed by the keys that it requires.
func sampleValue(f Field) string {
	value := "x"
	switch f.Type() {
	case "boolean":
		value = "true"
	case "integer":
		value = "3"
	case "duration":
		value = "20s"
	case "list of strings":
		value = "[]"
	case "map of strings":
		value = "{X: y}"
	}
	switch {
	case f.Key == "notify.secret":
		value = "whsec_" + strings.Repeat("a", 32)
	case f.check != nil && (strings.HasSuffix(f.Key, "url") || strings.HasPrefix(f.Key, "notify.")):
		value = "https://example.com/x"
	case f.Key == "p2p.auto.ha.master_nodes":
		value = "4"
	case f.Key == "p2p.auto.ha.external_db":
		value = "postgres://u:p@h/db"
	case f.Key == "p2p.witness":
		value = "witness1-" + strings.Repeat("a", 26) + "@192.168.1.9:4849"
	case f.Key == "nodes":
		value = "{till: {role: worker}}"
	case f.Key == "applications.values":
		value = "{till: {store: 117}}"
	case f.Key == "upgrade.wait_for":
		value = "[{apiVersion: v1, kind: Node, for: condition=Ready}]"
	case f.Key == "p2p.users":
		value = "[{name: anna, role: admin, key: 12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA}]"
	case f.Key == "install.grub_options.password":
		value = "grub.pbkdf2.sha512.10000.AB12." + strings.Repeat("C", 128)
	case f.Key == "install.device":
		value = "/dev/sda"
	case f.Key == "data_disk.path":
		value = "/var/lib/longhorn"
	case f.Key == "data_disk.device":
		value = "auto\ndata_disk.path: /var/lib/longhorn"
	case f.Key == "k3s.binary":
		value = "/k3s"
	case f.Key == "k3s.sha256":
		value = strings.Repeat("a", 64)
	case f.Key == "upgrade.follow":
		value = "oci:registry.example/box:stable\ncosign-key: /cosign.pub"
	case f.allowInteger:
		value = "2"
	case f.Key == "upgrade.reboot", f.Key == "upgrade.allow-insecure-registries":
		value = "true"
	case f.Key == "upgrade.system", f.Key == "upgrade.recovery-system":
		value = "{source: x}"
	case f.Key == "upgrade.window":
		value = "02:00-04:00"
	case f.Key == "upgrade.release":
		value = "registry.example/shop:v9"
	case f.Key == "p2p.vpn.range":
		value = "10.77.0.0/16"
	case f.Key == "kubevip.eip":
		value = "10.0.0.1"
	case strings.HasSuffix(f.Key, "cidr"):
		value = "10.0.0.0/8"
	case len(f.Choices) > 0:
		value = f.Choices[0]
	}
	return value
}

func TestParse_DecodesEveryField(t *testing.T) {
	for _, f := range allFields {
		value := sampleValue(f)
		input := fmt.Sprintf("#cloud-config\n%s: %s\nkubevip.eip: 10.0.0.1\nk3s.sha256: %s\n",
			f.Key, value, strings.Repeat("a", 64))
		if strings.Count(input, f.Key+": ") > 1 {
			input = fmt.Sprintf("#cloud-config\n%s: %s\n", f.Key, value)
		}
		_, warnings, err := Parse("c", []byte(input), nil)
		require.NoError(t, err, input)
		if f.IgnoredReason != "" {
			require.Contains(t, fmt.Sprint(warnings), f.Key+": has no effect: "+f.IgnoredReason)
		}
	}
}

func FuzzParse(f *testing.F) {
	files, _ := filepath.Glob("testdata/accepted/*.yaml")
	for _, file := range files {
		data, err := os.ReadFile(file)
		require.NoError(f, err)
		f.Add(data)
	}
	f.Add([]byte("#cloud-config\np2p:\n  network_token: *x\n"))
	f.Add([]byte("#cloud-config\na: &a [*a]\n? [b]\n: c\n<<: 3\n"))
	f.Add([]byte("#cloud-config\nhostname: 'a{{ .UUID | trunc 4 }}'\nconfig_url: 'http://h/{{ index .Values.network 1 }}'\nruncmd: ['{{ define \"a\" }}{{ end }}']\n"))
	f.Add([]byte("#cloud-config\nstages:\n  boot:\n  - files: [{path: /etc/passwd, content: \"a:x:0:0\", ownerstring: \"a:b\"}]\n    users: {a: {passwd: x, groups: [admin], uid: \"1\", homedir: /x/, ssh_authorized_keys: [\"github:a\"]}}\n    authorized_keys: {a: [b]}\n    directories: [{path: ..}]\n"))
	f.Add([]byte("#cloud-config\np2p.auto.ha.0: 1\nk3s.args.0: x\nstages: {boot: [{name: 3}]}\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		config, warnings, err := Parse("c", data, checkTestToken)
		for _, w := range warnings {
			require.NotContains(t, w.String(), "\n")
		}
		if err == nil {
			for _, o := range config.Summary() {
				require.NotContains(t, o.Text, "\n")
			}
		}
		var invalid *InvalidError
		if err != nil {
			require.ErrorAs(t, err, &invalid)
			require.LessOrEqual(t, bytes.Count([]byte(err.Error()), []byte("\n")), tree.MaxLines-1)
			for _, p := range invalid.Problems {
				require.NotContains(t, p.String(), "\n")
			}
		}
	})
}

func TestParse_WarnsAboutInvalidNodeLabels(t *testing.T) {
	for args, wrong := range map[string]string{
		"--node-label=node-role.kubernetes.io/worker=true":                                 "K3s will exit because a kubelet may not set the label node-role.kubernetes.io/worker;",
		"--node-label, node-restriction.kubernetes.io/pool=a":                              "K3s will exit because a kubelet may not set the label node-restriction.kubernetes.io/pool;",
		"--kubelet-arg=node-labels=k8s.io/x=1":                                             "K3s will exit because a kubelet may not set the label k8s.io/x;",
		`'--node-label="shop floor=7"'`:                                                    "invalid node label shop…",
		`'--node-label="rack=shop floor"'`:                                                 "invalid node label rack…",
		"'--node-label=rack=7,floor=1'":                                                    "repeat --node-label",
		"--node-label=example.com/kubernetes.io=1":                                         "",
		"'--kubelet-arg=node-labels=topology.kubernetes.io/zone=a,node.kubernetes.io/x=1'": "",
		"--kubelet-arg=v=2":                                                                "",
	} {
		_, warnings, err := Parse("c", []byte("#cloud-config\np2p.network_token: b3RwOg\nk3s-agent: {args: ["+args+"]}\n"), nil)
		require.NoError(t, err, args)
		require.Equal(t, wrong != "", strings.Contains(fmt.Sprint(warnings), " label "), "%s: %v", args, warnings)
		require.Contains(t, fmt.Sprint(warnings), wrong)
	}
}
