package scenario

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

const backupExample = "../../docs/examples/backup"

// resticImage returns the directory of an image with the packages of the example's Containerfile.
func resticImage(t *testing.T) string {
	t.Helper()
	containerfile, err := os.ReadFile(backupExample + "/Containerfile")
	require.NoError(t, err)
	packages := regexp.MustCompile(`--no-install-recommends (.+?) &&`).FindStringSubmatch(string(containerfile))
	require.NotNil(t, packages)
	return runBuildScript(t, "../debian-image", strings.Fields("sh dash coreutils findutils "+packages[1])...)
}

// findRclone returns rclone from PATH, or else from conda-forge. Debian's is too old to serve S3.
func findRclone(t *testing.T) string {
	t.Helper()
	if path, err := exec.LookPath("rclone"); err == nil {
		return path
	}
	dir := filepath.Join(t.TempDir(), "conda")
	out, err := exec.CommandContext(t.Context(), "micromamba", "create", "--yes", "--quiet", "--prefix", dir,
		"--override-channels", "--channel", "conda-forge", "rclone=1.73.3").CombinedOutput()
	require.NoError(t, err, "install micromamba, or rclone 1.65 or later: %s", out)
	return dir + "/bin/rclone"
}

// backupShop is a fleet with one site, which runs the backup example, and an S3 server outside it.
type backupShop struct {
	*testFleet
	// steps are the remaining steps of the storage guide.
	steps []guideStep
	// names replaces the guide's names with the lab's.
	names *strings.Replacer
}

func startBackupShop(t *testing.T) *backupShop {
	dir, buckets, rclone := t.TempDir(), t.TempDir(), findRclone(t)
	require.NoError(t, os.CopyFS(dir, os.DirFS(backupExample)))
	require.NoError(t, os.Symlink(resticImage(t)+"/image.tar", dir+"/restic.tar"))
	bundle, sops := packBundle(t, dir, "v1", nil), findTool(t, sopsPackage)
	s := &backupShop{testFleet: startFleet(t, 1, true, withK3sServers(1), withAddons(t), withHelm(t), withDir(dir),
		func(o *siteOptions) {
			o.Binds["/usr/local/bin/sops"] = sops
			o.NodeEnv = nil // no HTTP proxy, which the add-ons' Helm jobs would inherit
		})}
	require.NoError(t, os.Mkdir(buckets+"/backups", 0o700))
	s.serveOnSwitch(rclone, "serve", "s3", buckets, "--quiet", "--addr=:9000",
		"--auth-key=shop-n1,REPLACE_WITH_THE_KEY")
	address, err := s.SwitchAddr()
	require.NoError(t, err)
	s.names = strings.NewReplacer("shop-0042", "shop-n1", "https://s3.example", fmt.Sprintf("http://%s:9000", address))
	s.steps = slices.DeleteFunc(readPage(t, "guides/storage"), func(step guideStep) bool { return !step.inFleet })

	sopsKey, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	s.write("../../sops/age/keys.txt", sopsKey.String())
	secrets := s.names.Replace(s.steps[0].path)
	s.write(secrets, s.names.Replace(s.steps[0].content))
	s.run(s.laptop, "sh", "-c", `sops encrypt --age "$1" --in-place "`+fleetDir+`/$0"`,
		secrets, sopsKey.Recipient().String())
	s.steps = s.steps[1:]
	// The default schedule would add a backup whenever the test runs at that minute.
	s.write("base.yaml", s.base+"upgrade.release: "+bundle+`
applications.values.till: {backup: {schedule: "@yearly"}}`)
	s.accept("all")
	s.waitSites("all", "the site is healthy", isHealthy)
	return s
}

// shell runs a command in the laptop's shell, and returns its combined output.
func (s *backupShop) shell(command string) (string, error) {
	return s.Exec(s.t.Context(), s.laptop, "bash", "-c", shellPrelude+"exec 2>&1\n"+s.names.Replace(command))
}

// followUntil runs the guide's next steps, up to and including the one whose command contains text.
func (s *backupShop) followUntil(text string) {
	for {
		require.NotEmpty(s.t, s.steps, "the guide has no command with %q", text)
		step := s.steps[0]
		s.steps = s.steps[1:]
		out, err := s.shell(step.command)
		s.t.Logf("$ %s%s", step.command, out)
		require.NoError(s.t, err)
		require.Empty(s.t, step.missingWords(out))
		if strings.Contains(step.command, text) {
			return
		}
	}
}

// waitShell reruns a command until it succeeds, and returns its output.
func (s *backupShop) waitShell(command string) (out string) {
	s.t.Helper()
	s.eventually(readyTimeout, command, func() (err error) {
		if out, err = s.shell(command); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	return out
}

// Only the fleet directory and the S3 server survive.
func TestLongBackup_RestoresRebuiltSiteByGuide(t *testing.T) {
	t.Parallel()
	const inTill = "kubectl -n shop exec till-0 -c till -- "
	s := startBackupShop(t)
	s.followUntil("logs job/first")
	report := s.waitShell("kubectl -n shop logs job/first")
	first := regexp.MustCompile(`snapshot (\w+) saved`).FindStringSubmatch(report)[1]

	t.Log("a scheduled backup has a later row and a file")
	s.waitShell(inTill + `sh -c 'echo paid >/data/receipt; sqlite3 /data/till.db "INSERT INTO sales VALUES (2)"'`)
	s.waitShell(`kubectl -n shop patch cronjob till-backup --patch '{"spec": {"schedule": "* * * * *"}}'`)
	s.waitShell(`kubectl -n shop get jobs | grep 'till-backup-.*Complete'`)

	t.Log("the site is lost and rebuilt")
	require.NoError(t, s.Wipe(t.Context(), "n1"))
	s.followUntil("sites spare")
	s.install("n1", "/root/rebuilt.yaml")
	s.waitShell(`muster sites accept shop-0042 --dry-run | grep -E 'shop-0042 +replace'`)
	s.followUntil("SELECT item")
	const contents = inTill + `sh -c 'sqlite3 /data/till.db "SELECT item FROM sales" && ls /data'`
	require.Equal(t, "coffee\n2\nreceipt\ntill.db\n", s.waitShell(contents))

	t.Log("the site returns to the first backup")
	s.write("sites/shop-n1.yaml", fmt.Sprintf("applications.values.till: {backup: {restore: %q}}", first))
	s.muster(api.ExitOK, "", "sites", "apply", "--yes")
	s.followUntil("delete")
	require.Equal(t, "coffee\ntill.db\n", s.waitShell(contents))
	require.Empty(t, s.steps)
}

// backupVolume is a volume of the backup example. Its commands run in the example's image, without Kubernetes.
type backupVolume struct {
	t                      *testing.T
	image, repository, dir string
}

// another returns an empty volume with the same repository.
func (v backupVolume) another() backupVolume {
	v.dir = v.t.TempDir()
	return v
}

const enterImage = `mount -t tmpfs none /mnt && cd /mnt && mkdir usr dev tmp sqlite data repository backup
mount --bind "$1/root/usr" usr && cp -P "$1"/root/lib* . && mount --rbind /dev dev
mount --bind "$2" data && mount --bind "$3" repository && mount --bind "$4" backup
exec chroot . sh -ec "$5"`

func (v backupVolume) command(script string, env ...string) *exec.Cmd {
	chart, err := filepath.Abs(backupExample + "/till")
	require.NoError(v.t, err)
	cmd := exec.CommandContext(v.t.Context(), "unshare", "--mount", "sh", "-ec", enterImage, "sh",
		v.image, v.dir, v.repository, chart, script)
	cmd.Env = append([]string{
		"PATH=/usr/sbin:/usr/bin", "HOME=/tmp", "RESTIC_REPOSITORY=/repository", "RESTIC_PASSWORD=secret",
		"DATABASES=db/till.db", "KEEP=--keep-last 1", "RESTORE=latest",
	}, env...)
	cmd.Stderr = v.t.Output()
	return cmd
}

func (v backupVolume) run(script string, env ...string) string {
	v.t.Helper()
	out, err := v.command(script, env...).Output()
	require.NoError(v.t, err, script)
	return string(out)
}

func (v backupVolume) snapshots() (ids []string) {
	var all []struct{ ID string }
	require.NoError(v.t, json.Unmarshal([]byte(v.run("restic snapshots --json")), &all))
	for _, snapshot := range all {
		ids = append(ids, snapshot.ID)
	}
	return ids
}

// startWriter moves money between the accounts in db/till.db until stop is called. Their sum is always 0.
func (v backupVolume) startWriter() (stop func()) {
	writer := v.command(`mkdir /data/db && cd /data/db
		sqlite3 till.db 'PRAGMA journal_mode = WAL' 'CREATE TABLE accounts AS
			SELECT value AS id, 0 AS balance, randomblob(2000) FROM generate_series(1, 2000)' >/dev/null
		echo ready
		while [ ! -e /data/stop ]; do
			echo 'UPDATE accounts SET balance = balance + iif(rowid = 1, -1, 1) WHERE rowid IN (1, 2000);'
		done | sqlite3 -bail -cmd '.timeout 60000' till.db`)
	out, err := writer.StdoutPipe()
	require.NoError(v.t, err)
	require.NoError(v.t, writer.Start())
	_, err = bufio.NewReader(out).ReadString('\n')
	require.NoError(v.t, err)
	return sync.OnceFunc(func() {
		require.NoError(v.t, os.WriteFile(v.dir+"/stop", nil, 0o600))
		require.NoError(v.t, writer.Wait())
	})
}

func TestLongBackupScript_NeverHarmsGoodData(t *testing.T) {
	t.Parallel()
	const (
		backup, restore = "sh /backup/backup.sh backup", "sh /backup/backup.sh restore"
		check           = `sqlite3 /data/db/till.db 'PRAGMA integrity_check' \
			'SELECT count(*), sum(balance), max(balance) > 0 FROM accounts'; cat /data/receipt`
		intact = "ok\n2000|0|1\npaid\n"
	)
	original := backupVolume{t: t, image: resticImage(t), repository: t.TempDir(), dir: t.TempDir()}

	var heartbeats atomic.Int32
	monitor := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { heartbeats.Add(1) }))
	defer monitor.Close()
	withHeartbeat := "HEARTBEAT_URL=" + monitor.URL

	t.Log("a new site starts empty, and backs up a database that is being written")
	require.Empty(t, original.run(restore+" >&2; ls -A /data"))
	require.Error(t, original.command(backup, "DATABASES=").Run(), "an empty volume is not backed up")
	stop := original.startWriter()
	defer stop()
	original.run("echo paid >/data/receipt; "+backup, withHeartbeat)
	stop()
	good := original.snapshots()
	require.Len(t, good, 1)

	t.Log("a restore leaves a volume with data alone")
	require.Equal(t, "newer\n", original.run("echo newer >/data/receipt; "+restore+"; cat /data/receipt"))

	t.Log("a corrupt or missing database is not backed up")
	original.run("dd if=/dev/zero of=/data/db/till.db bs=4096 seek=5 count=1 conv=notrunc status=none")
	require.Error(t, original.command(backup, withHeartbeat).Run())
	require.Error(t, original.command("rm /data/db/till.db; "+backup, withHeartbeat).Run())
	require.EqualValues(t, 1, heartbeats.Load())

	t.Log("a restore that has failed blocks backups, and is repeated")
	rebuilt := original.another()
	require.Error(t, rebuilt.command(restore, "RESTIC_PASSWORD=wrong").Run())
	require.Error(t, rebuilt.command(restore, "RESTORE=00000000").Run())
	require.Error(t, rebuilt.command("echo pa >/data/receipt; "+backup, "DATABASES=").Run())
	require.Equal(t, intact, rebuilt.run(restore+" >&2; "+check))
	require.Equal(t, good, rebuilt.snapshots())

	t.Log("a site that starts empty expires only its own backups")
	empty := original.another()
	require.Error(t, empty.command(restore, "RESTIC_PASSWORD=wrong").Run())
	empty.run("mkdir /data/db; echo partial >/data/db/till.db")
	require.Empty(t, empty.run(restore+"; ls -A /data", "RESTORE=none"), "an interrupted restore must not become live")
	empty.run("mkdir /data/db; sqlite3 /data/db/till.db 'CREATE TABLE accounts (id)'")
	empty.run(backup)
	empty.run(backup)
	require.Len(t, empty.snapshots(), 2)
	require.Equal(t, intact, original.another().run(restore+" >&2; "+check, "RESTORE="+good[0]))
}
