package site

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
)

// backedUpObjects has a Node that no new machine is named after.
const backedUpObjects = `
apiVersion: v1
kind: Secret
metadata: {name: issuer}
stringData: {key: irreplaceable}
---
apiVersion: v1
kind: Node
metadata: {name: former}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: web}]}
`

// backedUpVolume takes a name, and is what K3s's local-path provisioner would create on muster-1.
const backedUpVolume = `---
apiVersion: v1
kind: PersistentVolume
metadata: {name: pvc-%[1]s}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Mi}
  claimRef: {namespace: default, name: %[1]s}
  local: {path: /var/lib/rancher/k3s/storage/pvc-%[1]s_default_%[1]s}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [muster-1]}]}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: %[1]s}
spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
`

const adoptedVolume = "/var/lib/rancher/k3s/storage/pvc-adopted_default_adopted"

// backupOwner has a site with objects that are not in Git.
type backupOwner struct {
	ownerLaptop

	nodes []string // those that exist
}

func newBackupOwner(t *testing.T, masters int) *backupOwner {
	o := &backupOwner{ownerLaptop: newOwnerLaptop(t, startSite(t, 0, cloudConfig{}, withK3sServers(masters)))}
	o.sh(fmt.Sprintf("muster config init --masters %d >site.yaml", masters))
	o.install(masters)
	objects := backedUpObjects + fmt.Sprintf(backedUpVolume, "adopted") + fmt.Sprintf(backedUpVolume, "lost")
	require.NoError(t, os.WriteFile(o.home+"/objects.yaml", []byte(objects), 0o600))
	o.sh(`muster login site.yaml --yes; kubectl apply -f objects.yaml
		kubectl wait crd/widgets.example.com --for condition=Established --timeout 2m
		echo '{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "gear"}}' | kubectl create -f -
		kubectl wait pvc --all --for jsonpath={.status.phase}=Bound --timeout 2m
		kubectl rollout status deployment/web --timeout 2m`)
	return o
}

func (o *backupOwner) sh(command string) string {
	o.t.Helper()
	return o.requireShell(api.ExitOK, command)
}

// install adds machines with site.yaml. Each has the files of the volume "adopted", as if on a data disk.
func (o *backupOwner) install(count int) {
	o.t.Helper()
	names, err := o.AddMachines(o.t.Context(), lab.Machines{Count: count, Config: []byte(o.readFile(o.home + "/site.yaml"))})
	require.NoError(o.t, err)
	o.nodes = append(o.nodes, names...)
	o.waitReady(readyTimeout, o.nodes...)
	for _, name := range names {
		o.run(name, "mkdir", "-p", adoptedVolume)
	}
}

// loseEverything destroys the machines and the laptop, except for site.yaml, the backup and one key.
func (o *backupOwner) loseEverything(key string) {
	require.NoError(o.t, o.Kill(o.t.Context()))
	o.nodes = nil
	o.sh(fmt.Sprintf("mv %s kept; rm -rf .ssh .config .cache .kube; mkdir -p $(dirname %[1]s); mv kept %[1]s", key))
}

// followGuide carries out a section of the guide to backups.
func (o *backupOwner) followGuide(heading string) {
	o.t.Helper()
	followed := 0
	for _, step := range readPage(o.t, "guides/backup") {
		if step.heading == heading {
			out, err := o.follow(step)
			require.NoError(o.t, err, step.command)
			assert.Empty(o.t, step.missingWords(out), "the page shows other output for %s", step.command)
			followed++
		}
	}
	require.NotZero(o.t, followed, heading)
}

// cutPowerInRestore starts a restore, and cuts the power of the restoring master once it has given up its own CA.
func (o *backupOwner) cutPowerInRestore(command string) (master string) {
	o.t.Helper()
	caPath := func(name string) string {
		return filepath.Join(o.NodeDir(name), "var-lib-rancher/k3s/server/tls/server-ca.crt")
	}
	own := []byte(o.readFile(caPath(o.nodes[0])))
	hostname := regexp.MustCompile(`on (muster-\d+)`).FindStringSubmatch(o.sh(command + " --yes --timeout 0"))[1]
	for _, name := range o.nodes {
		if o.rows()[name].Hostname == hostname {
			master = name
		}
	}
	o.eventually(readyTimeout, "the master has begun to restore", func() error {
		if now, _ := os.ReadFile(caPath(master)); bytes.Equal(now, own) {
			return errors.New("it has its own CA")
		}
		return nil
	})
	o.cutPower(master)
	return master
}

// cancelRestore repeats the command until a master with quorum responds.
func (o *backupOwner) cancelRestore() {
	o.t.Helper()
	o.eventually(readyTimeout, "the restore is cancelled", func() error {
		out, err := o.shell("muster snapshot restore --cancel", "")
		o.t.Log(out)
		return err
	})
}

// requireRestored checks the objects, the Nodes and the volumes, and gives up the lost volume.
func (o *backupOwner) requireRestored() {
	o.t.Helper()
	o.waitReady(readyTimeout, o.nodes...)
	require.Contains(o.t, o.sh("kubectl get secret issuer -o jsonpath={.data.key} | base64 -d"), "irreplaceable")
	o.sh("kubectl get widget gear; kubectl rollout restart deployment/web; kubectl rollout status deployment/web --timeout 5m")
	require.NotContains(o.t, o.sh("kubectl get nodes"), "former")
	for _, name := range o.nodes {
		o.run(name, "test", "-d", adoptedVolume)
	}
	lost := o.waitCondition(readyTimeout, o.nodes[0], condition.VolumesLost, "default/lost (1 in total)")
	o.sh("kubectl get pvc lost")
	o.sh(regexp.MustCompile(`muster node remove \w+`).FindString(lost.String()) + " --yes --lose-volumes default/lost")
	require.Equal(o.t, "persistentvolumeclaim/adopted\n", o.sh("kubectl get pvc -o name"))
	o.waitWhy(readyTimeout, o.nodes[0], "The site is healthy")
}

// Only the SSH key survives. The new site has a worker too, and loses power in the restore.
func TestLongBackup_RestoresOneMasterOnNewMachines(t *testing.T) {
	t.Parallel()
	o := newBackupOwner(t, 1)
	keyOf := func(env string) string {
		return regexp.MustCompile(`12D3Koo\w+`).FindString(o.sh(env + " muster login"))
	}
	var formerUsers []string
	o.followGuide("Save a backup on your laptop")
	for _, role := range []string{"viewer", "operator"} {
		as := "XDG_CONFIG_HOME=$HOME/" + role
		key := keyOf(as)
		formerUsers = append(formerUsers, key)
		o.sh(fmt.Sprintf("muster user add %s --name %s --role %[2]s >user.json; %s muster login user.json --name home", key, role, as))
		o.requireShell(api.ExitRefused, as+" muster snapshot create --out stolen.age")
		o.requireShell(api.ExitRefused, as+" muster snapshot restore home.age --identity .ssh/id_ed25519 --yes")
	}
	require.NoFileExists(t, o.home+"/stolen.age")
	o.sh("muster snapshot create --out home.age -o json")

	o.loseEverything(".ssh/id_ed25519")
	o.install(1)
	o.install(1)
	o.run(o.nodes[0], "muster", "user", "add", keyOf(""), "--name", "anna2", "--role", "admin")
	o.sh("muster login site.yaml --yes; kubectl create configmap rebuilt; head -c -1 home.age >damaged.age")
	const restore = "muster snapshot restore --identity .ssh/id_ed25519 "
	o.requireShell(api.ExitRefused, "muster snapshot create --out home.age")
	o.requireShell(api.ExitRefused, "muster snapshot restore home.age --yes")
	o.requireShell(api.ExitRefused, restore+"damaged.age --yes")
	unchanged, err := o.ledger(o.nodes[0], "restore")
	require.NoError(t, err)
	require.Empty(t, unchanged)

	t.Log("a restore that cannot succeed is cancelled, and undone")
	master := o.cutPowerInRestore(restore + "home.age")
	tokens, err := filepath.Glob(filepath.Join(o.NodeDir(master), "var-lib-rancher/k3s/snapshots/*/token"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(tokens[0], []byte("wrong"), 0o600)) // the file's snapshot is the oldest
	require.NoError(t, o.Start(t.Context(), master))
	o.waitOutput(readyTimeout, "different token", master, "cat", "/var/log/k3s.log")
	o.cancelRestore()
	o.waitOutput(readyTimeout, `"cancelled"`, master, "muster", "site", "ledger", "restore")
	o.sh(`muster snapshot list
		muster snapshot restore --yes $(muster snapshot list -o json | jq -r 'map(select(.reason | startswith("before restoring")))[-1].name')`)
	o.waitReady(readyTimeout, o.nodes...)
	o.sh("kubectl get configmap rebuilt")

	t.Log("a restore resumes after a power cut")
	o.cutPowerInRestore(restore + "home.age")
	require.NoError(t, o.Start(t.Context(), master))
	o.waitOutput(readyTimeout, `"done"`, master, "muster", "site", "ledger", "restore")
	o.sh("muster login site.yaml --yes")
	o.requireRestored()
	access := o.sh("muster user list; kubectl get clusterrolebindings -o wide | grep muster:")
	for _, key := range formerUsers {
		require.NotContains(t, access, key)
	}
}

// Only the admin's key survives. The first restore is cancelled after its master has lost power.
func TestLongBackup_RestoresThreeMastersOnNewMachines(t *testing.T) {
	t.Parallel()
	o := newBackupOwner(t, 3)
	o.followGuide("Save a backup on your laptop")
	taken := o.sh("muster --node muster-3 snapshot create -o json | jq -j .name")
	require.Regexp(t, taken+` +muster-3`, o.sh("muster snapshot list"))
	require.Contains(t, o.sh("muster snapshot restore --dry-run "+taken), "on muster-3")

	o.loseEverything(".config/muster/id_ed25519")
	o.install(3)
	o.sh("muster login site.yaml --yes; kubectl create configmap rebuilt")
	master := o.cutPowerInRestore("muster snapshot restore home.age")
	o.cancelRestore()
	require.NoError(t, o.Start(t.Context(), master))
	o.waitOutput(readyTimeout, `"cancelled"`, master, "muster", "site", "ledger", "restore")
	o.waitReady(readyTimeout, o.nodes...)
	o.sh("kubectl get configmap rebuilt")

	o.followGuide("Restore on new machines")
	o.requireRestored()
	members, err := o.etcdMembers(master)
	require.NoError(t, err)
	require.Len(t, members, 3)
}
