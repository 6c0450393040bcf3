package site

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/systemtest"
)

func TestLongBackupScript_NeverHarmsGoodData(t *testing.T) {
	t.Parallel()
	systemtest.Needs(t, "root")
	for _, kind := range []string{"postgres", "volume"} {
		out, err := exec.CommandContext(t.Context(), "../fixtures/shop/run", "backup_test.sh", kind).CombinedOutput()
		assert.NoError(t, err, "%s: %s", kind, out)
	}
}

func TestBackupScript_StopsOnSignalAsFirstProcess(t *testing.T) {
	t.Parallel()
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(shopExample+"/till/backup")))
	for _, signal := range []string{"TERM", "INT"} {
		stub := "lock() { sh -c 'kill -" + signal + " 1; sleep 10; echo too late'; exit 0; }"
		require.NoError(t, os.WriteFile(filepath.Join(dir, "volume.sh"), []byte(stub), 0o600))
		out, err := exec.CommandContext(t.Context(), "unshare", "--pid", "--fork", "env", "--default-signal",
			"bash", filepath.Join(dir, "backup.sh"), "backup", "volume").CombinedOutput()
		require.Error(t, err, "an interrupted backup must not count as complete")
		require.Equal(t, "Stopped by a signal.\n", string(out))
	}
}

// The uplink stays down while the former primary rejoins, while a backup hangs, and while a replica is rebuilt.
func TestReleaseShop_FailsOverWithoutUplink(t *testing.T) {
	s, customer := startShop(t, threeMasters, newConfig(t))
	cutPrimary := func(title string) {
		lost := s.waitPrimary()
		customer.waitSelling()
		hold(t, operatorIdleTimeout)
		t.Logf("cutting %s; %s leads the operator, and %s the controllers", lost,
			s.holderOf(operatorLease), s.holderOf(controllersLease))
		start := time.Now()
		require.NoError(t, s.kill(lost))
		customer.waitSelling()
		s.logPause(title, customer.longestPause(start))
		require.NoError(t, s.Start(t.Context(), lost))
		s.waitReady(readyTimeout)
		s.waitPrimary()
		sold := customer.receipts()
		assert.Subset(t, customer.stored(), sold)
	}
	cutPrimary("power cut with the uplink")
	require.NoError(t, s.dropUplink(true))
	_, err := s.kubectl("create", "job", "offline", "--namespace=shop", "--from=cronjob/backup")
	require.NoError(t, err)
	cutPrimary("power cut without the uplink")
	s.rebuildByHand(s.others(s.waitPrimary())[0])
	customer.waitSelling()
}

// It follows docs/examples/shop-backups.md. Only the fleet directory and the store survive a rebuild. The settings newUntil and
// restore stay in the site's values, as they would in practice.
func TestLongShop_GetsItsDataBack(t *testing.T) {
	t.Parallel()
	s := startGuideShop(t)
	s.follow("Set up the backups")
	now := time.Now().UTC()
	s.write("base.yaml", s.base+fmt.Sprintf("upgrade.window: %s-%s UTC\n",
		now.Add(6*time.Hour).Format("15:04"), now.Add(9*time.Hour).Format("15:04")))

	t.Log("The shop is destroyed, and rebuilt outside its window.")
	_, sales := s.backUp()
	s.destroy()
	s.follow("Restore a rebuilt site")
	s.assertSells(sales)

	t.Log("The store refuses uploads.")
	id, sales := s.backUp()
	s.refuseUploads()

	t.Log("Somebody drops the table.")
	s.waitShell("kubectl -n shop exec deployment/till -c till -- psql -c 'DROP TABLE sales'")
	s.names = append(s.names, "4c1f09aa", id)
	s.follow("Restore an earlier backup")
	s.assertSells(sales)

	t.Log("The shop is destroyed again, and loses its uplink during the restore.")
	_, sales = s.backUp()
	s.destroy()
	s.rebuildWithOutage()
	s.assertSells(sales)
	s.waitSites("all", "the shop is healthy", isHealthy)
}

// guideShop is a fleet with one shop of one machine.
type guideShop struct {
	*testFleet
	store    *backupStore
	customer *customer
	steps    []guideStep
	// names has pairs of a name in the guide and that in the lab.
	names []string
}

func startGuideShop(t *testing.T) *guideShop {
	b := packShop(t)
	sops := findTool(t, sopsPackage)
	f := startFleet(t, 1, true, withK3sServers(1), withAddons(t), withHelm(t), withDir(b.dir), func(o *siteOptions) {
		o.Binds["/usr/local/bin/sops"] = sops
		o.NodeEnv = nil // no HTTP proxy, which the add-ons' Helm jobs would inherit
		o.NAT = nil     // the customer is on the switch
	})
	s := &guideShop{testFleet: f, store: f.startStore(), customer: f.startCustomer(b), steps: readPage(t, "examples/shop-backups")}
	s.names = []string{
		tillHost, tillHost, "shop-0042", "shop-n1", "https://s3.example", s.store.url, "2027-01-31", "2999-01-31",
		"REPLACE_WITH_THE_CERTIFICATE", strconv.Quote(b.certificate), "REPLACE_WITH_ITS_KEY", strconv.Quote(b.key),
	}
	sopsKey, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	s.write("../../sops/age/keys.txt", sopsKey.String())
	s.waitShell("SOPS_AGE_RECIPIENTS=" + sopsKey.Recipient().String())
	s.base += fmt.Sprintf(`upgrade.release: %s
kubevip.eip: %s
applications.values:
  cloudnative-pg: {replicaCount: 1}
  db: {instances: 1}
  till: {backup: {schedule: "* * * * *", maxAge: 80s}}
`, b.reference, s.shopAddress())
	s.write("base.yaml", s.base)
	s.accept("all")
	return s
}

func (s *guideShop) inLab(text string) string { return strings.NewReplacer(s.names...).Replace(text) }

// shell runs a command in the laptop's shell, and returns its combined output.
func (s *guideShop) shell(command string) (string, error) {
	return s.Exec(s.t.Context(), s.laptop, "bash", "-c", shellPrelude+"exec 2>&1\n"+s.inLab(command))
}

// waitShell reruns a command until it succeeds, and returns its output.
func (s *guideShop) waitShell(command string) (out string) {
	s.t.Helper()
	s.eventually(readyTimeout, command, func() (err error) {
		if out, err = s.shell(command); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	return out
}

// follow carries out a section of the guide, and returns the output of its last command.
func (s *guideShop) follow(heading string) (out string) {
	steps := slices.DeleteFunc(slices.Clone(s.steps), func(step guideStep) bool { return step.heading != heading })
	require.NotEmpty(s.t, steps, heading)
	for _, step := range steps {
		if step.path != "" {
			s.write(s.inLab(step.path), s.inLab(step.content))
			if strings.HasSuffix(step.path, ".sops.yaml") {
				s.waitShell(`sops encrypt --in-place "` + fleetDir + "/" + step.path + `"`)
			}
			continue
		}
		var err error
		out, err = s.shell(step.command)
		s.t.Logf("%s $ %s%s", time.Now().Format(time.TimeOnly), step.command, out)
		assert.NoError(s.t, err)
		assert.Empty(s.t, step.missingWords(out))
		if strings.Contains(step.command, "--rebuild") {
			s.installRebuilt()
		}
	}
	return out
}

func (s *guideShop) installRebuilt() {
	s.install("n1", "/root/rebuilt.yaml")
	s.waitShell(`rm -f rebuilt.yaml; muster fleet accept shop-0042 --dry-run | grep -E 'shop-0042 +replace'`)
}

// backUp returns the ID of a new backup, and the sales from before it.
func (s *guideShop) backUp() (id string, sales []int) {
	s.customer.waitSelling()
	sales = s.customer.stored()
	saved := regexp.MustCompile(`snapshot (\w+) saved`).FindStringSubmatch(s.follow("Back up now"))
	require.NotNil(s.t, saved)
	return saved[1], sales
}

func (s *guideShop) destroy() { require.NoError(s.t, s.Wipe(s.t.Context(), "n1")) }

func (s *guideShop) assertSells(earlier []int) {
	s.customer.waitSelling()
	if assert.Subset(s.t, s.customer.stored(), earlier) {
		s.t.Logf("the shop sells, and has all %d sales from before its backup", len(earlier))
	}
}

// refuseUploads waits for the state on which the alerts fire.
func (s *guideShop) refuseUploads() {
	s.waitSites("all", "the backup shows", func(r fleet.Row) bool {
		return r.Summary.Health.Check(api.CheckBackup).State == api.CheckPassing && r.Cells().Backup != ""
	})
	s.store.refusesUploads.Store(true)
	defer s.store.refusesUploads.Store(false)
	s.waitSites("all", "the backup is overdue", func(r fleet.Row) bool {
		isOnlyFault := len(r.Summary.Health.Failures()) == 0
		return r.State == fleet.StateDegraded && r.Summary.Conditions.Has(condition.BackupOverdue) && isOnlyFault
	})
	s.t.Log(s.waitShell("kubectl -n shop logs --selector app=backup --tail 3; muster --site shop-0042 why || true"))
	metrics := s.run("n1", "curl", "-s", "--unix-socket", "/run/muster/muster.sock", "http://muster/metrics")
	assert.Contains(s.t, metrics, `muster_health{verdict="degraded"} 1`)
	assert.Contains(s.t, metrics, `muster_check{check="backup",state="failing"} 1`)
	assert.Contains(s.t, metrics, "muster_backup_timestamp_seconds")
}

// rebuildWithOutage cuts the uplink when the shop has chosen its backup and begins to download it.
func (s *guideShop) rebuildWithOutage() {
	s.waitShell("muster fleet cloud-config shop-0042 --rebuild --out rebuilt.yaml")
	s.installRebuilt()
	sold := s.customer.receipts()
	s.store.onDownload.Store(new(func() {
		assert.NoError(s.t, s.dropUplink(true))
		panic(http.ErrAbortHandler)
	}))
	s.accept("shop-n1")
	require.Contains(s.t, s.muster(api.ExitTimeout, "", "fleet", "apply", "--yes", "--timeout", "10s"), "progressing")
	s.waitReady(readyTimeout, "n1")
	var why string
	// The restore comes at the end of the rollout, after a restart of K3s and three other charts.
	s.eventually(verdictTimeout, "the shop says that it waits", func() error {
		why, _ = s.Exec(s.t.Context(), "n1", "muster", "why") // the exit code is the verdict
		if s.store.onDownload.Load() != nil || !strings.Contains(why, "init container restore") {
			return errors.New(why)
		}
		return nil
	})
	hold(s.t, 30*time.Second)
	s.t.Log(why, s.run("n1", "sh", "-c", "k3s kubectl -n shop logs --selector app=till -c restore 2>&1 || true"))
	assert.Equal(s.t, sold, s.customer.receipts(), "the shop has sold before it had its data")
	require.NoError(s.t, s.dropUplink(false))
}
