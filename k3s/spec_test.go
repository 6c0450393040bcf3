package k3s

import (
	"context"
	"maps"
	"net/netip"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
)

// restartExceptions are the fields of Spec whose change alone does not restart a serving server, with the reasons.
var restartExceptions = map[string]string{
	"ClusterInit":        "it is cleared once the cluster exists, and K3s ignores it from then on",
	"DiscardEtcd":        "it applies only to a K3s that is not running",
	"HadDatastore":       "it only decides whether K3s may run",
	"HasTiebreaker":      "it only decides whether K3s may run",
	"MigrateToEtcd":      "it restarts only a server on SQLite; see TestMigration_NeverResumesFromPartialEtcd",
	"ServerURL":          "a K3s that has joined knows all servers; joinState restarts one that has not",
	"ServerToken":        "it is never rotated within a cluster",
	"CAHash":             "K3s needs it only to join, and a node is wiped before it joins another cluster",
	"NodeName":           "a member keeps its name until it is reset",
	"LANInterface":       "it follows NodeIP, whose change restarts K3s",
	"NoProxy":            "workers contribute networks, so one of them could restart K3s on every node",
	"TokenEpoch":         "it numbers AgentToken, whose change restarts K3s",
	"AgentTokenReplaced": "it only prepares the next start",
	"AllowRestart":       "it permits a restart, and is not a reason for one",
	"migrating":          "the driver sets it for the restart that MigrateToEtcd causes",
	"fileFlags.Name":     "FilesDigest covers the files from the cloud-config; whoever edits another restarts K3s",
	"fileFlags.Value":    "as for fileFlags.Name",
}

func TestDriver_RestartsForEverySpecFieldWithoutException(t *testing.T) {
	before := joiningServer()
	fields := leafFields(reflect.ValueOf(&before).Elem(), "")
	for name := range restartExceptions {
		require.Contains(t, fields, name, "remove the exception for a field that does not exist")
	}
	for name := range fields {
		t.Run(name, func(t *testing.T) {
			after := joiningServer()
			field := leafFields(reflect.ValueOf(&after).Elem(), "")[name]
			require.False(t, wouldRestart(t, before, after), "nothing has changed yet")
			changeValue(t, field)
			if restartExceptions[name] != "" {
				require.False(t, wouldRestart(t, before, after), "K3s restarts, so remove the field from restartExceptions")
			} else {
				require.True(t, wouldRestart(t, before, after), "add the field to Spec.startConfig or to restartExceptions")
			}
		})
	}
}

// wouldRestart reports whether a new agent restarts a serving K3s, or asks to. It takes the steps of Apply that decide
// this, because Apply itself would reject most arbitrary values.
func wouldRestart(t *testing.T, started, wanted Spec) bool {
	t.Helper()
	const version = "v1.36.3+k3s1"
	root := t.TempDir()
	systemctl := func(context.Context, ...string) (string, error) { return "", nil }
	d := newDriver(Options{Root: root, RunDir: root}, systemd{root: root, systemctl: systemctl})
	defer func() { require.NoError(t, d.Close()) }()

	cfg, err := started.startConfig(version)
	require.NoError(t, err)
	earlierAgent := lastStart{path: d.started.path}
	require.NoError(t, earlierAgent.save(cfg))

	cfg, err = wanted.startConfig(version)
	require.NoError(t, err)
	starting, reason, err := d.started.compare(cfg, func() (bool, error) { return true, nil })
	require.NoError(t, err)
	starting, reason, _, err = d.stopIfStale(t.Context(), wanted, starting, reason)
	require.NoError(t, err)
	return starting || !reason.IsZero()
}

// leafFields returns the innermost fields of v by path, such as "fileFlags.Name". They can be set even if they are
// unexported. To reach them, it fills nil pointers and gives each slice of structs an element.
func leafFields(v reflect.Value, path string) map[string]reflect.Value {
	switch {
	case v.Kind() == reflect.Pointer:
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		}
		return leafFields(v.Elem(), path)
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct:
		v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
		return leafFields(v.Index(0), path)
	case v.Kind() != reflect.Struct, v.Type().PkgPath() == "net/netip":
		return map[string]reflect.Value{path: v}
	}
	if path != "" {
		path += "."
	}
	all := map[string]reflect.Value{}
	for field, value := range v.Fields() {
		settable := reflect.NewAt(field.Type, value.Addr().UnsafePointer()).Elem()
		maps.Copy(all, leafFields(settable, path+field.Name))
	}
	return all
}

// changeValue gives v another value.
func changeValue(t *testing.T, v reflect.Value) {
	t.Helper()
	changed := func(of reflect.Type) reflect.Value {
		element := reflect.New(of).Elem()
		changeValue(t, element)
		return element
	}
	switch {
	case v.Type() == reflect.TypeFor[netip.Addr]():
		v.Set(reflect.ValueOf(netip.MustParseAddr("192.0.2.1")))
	case v.Kind() == reflect.Bool:
		v.SetBool(!v.Bool())
	case v.Kind() == reflect.String:
		v.SetString(v.String() + "changed")
	case v.CanInt():
		v.SetInt(v.Int() + 1)
	case v.CanUint():
		v.SetUint(v.Uint() + 1)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.Append(v, changed(v.Type().Elem())))
	case v.Kind() == reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(changed(v.Type().Key()), changed(v.Type().Elem()))
	default:
		t.Fatalf("changeValue needs a case for %s", v.Type())
	}
}
