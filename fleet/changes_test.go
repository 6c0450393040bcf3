package fleet

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func diffFiles(t *testing.T, before, after string) string {
	stored := func(text string) Desired {
		dir := openTestDirectory(t, newLaptop(t), map[string]string{InventoryFile: "name\na", "base.yaml": "sops: {}\n" + text})
		desired, err := dir.stored(dir.Sites()[0])
		require.NoError(t, err)
		return desired
	}
	var lines []string
	for _, c := range Diff(stored(before), stored(after)) {
		if !strings.HasPrefix(c.Path, "p2p.") { // the tests' key "a" is not an ordinary setting
			c.Caution = strings.TrimLeft(strings.TrimPrefix(c.Caution, cautionDefault), "; ")
		}
		lines = append(lines, strings.TrimSpace(c.String()))
	}
	return strings.Join(lines, "\n")
}

func TestDiff_ShowsEveryPathAndPlainValue(t *testing.T) {
	digest := "@sha256:" + strings.Repeat("a", 64)
	for _, c := range []struct{ before, after, want string }{
		{"a: {b: x}", `a: {b: "x"} # the same`, ""},
		{"", "stages.boot: [{commands: [a]}]", "! + stages.boot: {commands: [a]} (acts as root on the nodes)"},
		{"p2p.private_api: true", "", "! - p2p.private_api: true (can weaken security)"},
		{"", "p2p.loglevel: warn", "+ p2p.loglevel: warn"},
		{"a: 1", `a: "1"`, `~ a: 1 -> "1"`},
		{"a: yes", `a: 'yes'`, `~ a: yes -> "yes"`},
		{"a: [x, z]", "a: [z, w]", "- a: x\n+ a: w"},
		{"a: [x, z]", "a: [z, x]", "~ a: [x, z] -> [z, x]"},
		{"", `a: {"b.c": "\e[2J\n"}`, `+ a."b.c": "\x1b[2J\n"`},
		{"", "applications.values.sealed-secrets: {cpu: 2}", "+ applications.values.sealed-secrets.cpu: 2"},
		{"applications.values.c: {cpu: 2}", "applications.values.c: {cpu: ~}", "~ applications.values.c.cpu: 2 -> null"},
		{
			"upgrade.release: r:5000/shop:v1", "upgrade.release: r:5000/shop:v2" + digest,
			"~ upgrade.release: r:5000/shop:v1 -> v2 (r:5000/shop@sha256:aaaaaaaaaaaa)",
		},
		{"a: " + sealed("1"), "a: " + sealed("2"), "~ a: redacted -> redacted"},
		{"a: " + sealed("1"), "a: x", "! ~ a: redacted -> redacted (no longer encrypted)"},
		{"a: x", "a: " + sealed("1"), "~ a: redacted -> redacted"},
	} {
		assert.Equal(t, c.want, diffFiles(t, c.before, c.after))
	}
}

func TestDiff_HidesKnownSecretsOfPlainFiles(t *testing.T) {
	for _, text := range []string{
		"applications.values.c: {paymentKey: hush}", "applications.values.c: {credentials: {user: hush}}",
		"applications.values.c: {env: [{name: DB_PASSWORD, value: hush}]}", "applications.values.c: {db: 'pg://a:hush@b'}",
		"k3s.args: [--token, hush]", "k3s.args: [--token hush]", "k3s.args: [--etcd-s3-secret-key=hush]",
		"k3s.env.AWS_SECRET_ACCESS_KEY: hush",
		"notify.webhook: https://a/hush", "users: [{name: a, passwd: hush}]",
		`write_files: [{content: "auth:\n  username: a\n  password: hush\n"}]`,
		`write_files: [{content: "-----BEGIN PRIVATE KEY-----\nhush"}]`,
	} {
		both := diffFiles(t, "", text) + diffFiles(t, text, "")
		assert.Contains(t, both, "redacted")
		assert.NotContains(t, both, "hush")
		assert.Regexp(t, `(?m)^! \+.*read the file`, both, "the redaction may hide a command")
	}
}

func TestDiff_NamesWhatCannotBeUndone(t *testing.T) {
	for _, c := range []struct {
		before, after string
		isFinal       bool
	}{
		{"p2p.users: [{key: A}, {key: B}]", "p2p.users: [{key: A}]", true},
		{"p2p.users: [{key: A, role: admin}]", "p2p.users: [{key: A, role: viewer}]", false},
		{"cosign-key: A", "cosign-key: B", true},
		{"cosign-key: A", "cosign-key: [A, B]", false},
		{"", "p2p.masters: 2", true},
		{"p2p.masters: 2", "p2p.masters: 3", false},
	} {
		diff := diffFiles(t, c.before, c.after)
		assert.Equal(t, c.isFinal, strings.Contains(diff, "cannot be undone"), diff)
	}
}

func TestChangesSince_MarksNewRecipientOfEncryptedFile(t *testing.T) {
	open := func(metadata string) *Directory {
		return openTestDirectory(t, newLaptop(t), map[string]string{InventoryFile: "name\na", "base.yaml": "sops: " + metadata})
	}
	old := open("{age: [{recipient: anna, enc: a}], mac: a}")
	dir := open("{key_groups: [{age: [{recipient: anna, enc: b}], hc_vault: [{vault_address: evil}]}], mac: b}")
	desired, err := dir.Stored(dir.Sites()...)
	require.NoError(t, err)
	require.Equal(t, []Change{{Path: "sops", New: "{vault_address: evil}", Caution: "decides who can decrypt"}},
		dir.ChangesSince(old, desired)[0].Changes)
}
