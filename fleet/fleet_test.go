package fleet

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/roles/rollout"
)

func TestSelector_MatchesNamesOrLabels(t *testing.T) {
	for text, want := range map[string]bool{
		"all": true, "shop-7": true, "shop": false, "shop-*": true, "a, shop-?": true, "region": false,
		"a shop-7":          true,
		"region=de,ring!=0": true, "region=fr": false, "region in (de,fr)": true, "!region": false, "ring>0": true,
	} {
		selects, err := ParseSelector(text)
		require.NoError(t, err, text)
		require.Equal(t, want, selects("shop-7", map[string]string{"region": "de", "ring": "1"}), text)
	}
}

func TestEntry_IsDueAfterChangeOrAnHour(t *testing.T) {
	for _, c := range []struct {
		age     time.Duration
		present string
		want    bool
	}{
		{time.Minute, "a:1", false},
		{listInterval, "a:2", false},
		{2 * listInterval, "a:2", true},
		{time.Minute, "", true},
		{-time.Hour, "a:1", true},
		{10 * time.Minute, "a:1", false},
		{10 * time.Minute, "a:2", true},
		{MaxAge, "a:1", true},
	} {
		at := time.Now().Add(-c.age)
		e := entry{Row: Row{Summary: api.Summary{Site: "id"}, SeenAt: at, CheckedAt: at}, Presence: "a:1"}
		require.Equal(t, c.want, e.isDue(c.present, RefreshOptions{OnlyChanged: true, MinAge: 5 * time.Minute}), c)
	}
}

func TestMetrics_AreDocumentedAndOmitStaleValues(t *testing.T) {
	now, full := time.Now(), condition.DiskFull.New().Report(nil)
	summary := api.Summary{
		Site: "id", Nodes: 3, Versions: map[string]int{"v8": 3}, Rollout: rollout.PhaseDone,
		Conditions: condition.Reports{full, full}, Application: "v9", ApplicationState: rollout.ModeTrial,
		Health: boundedHealth(api.Health{LastBackup: now.Add(-90 * time.Minute)}),
	}
	rows := []Row{
		{Name: "up", Labels: map[string]string{"ring": "0"}, Summary: summary, SeenAt: now, CheckedAt: now},
		{Name: "down", Summary: summary, SeenAt: now.Add(-time.Hour), CheckedAt: now},
		{Name: "cached", Summary: summary, SeenAt: now.Add(-24 * time.Hour), CheckedAt: now.Add(-24 * time.Hour)},
	}
	w := httptest.NewRecorder()
	MetricsHandler(func() ([]Row, error) { return rows, nil }).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
	served := w.Body.String()
	require.Contains(t, served, `muster_site_up{site="down"} 0`)
	require.Contains(t, served, `muster_site_nodes{site="up"} 3`)
	require.NotContains(t, served, `muster_site_nodes{site="down"}`)
	require.Contains(t, served, `muster_site_backup_timestamp_seconds{site="down"}`, "it says what a rebuild loses")
	require.Equal(t, "1h", rows[1].Cells().Backup)

	require.Contains(t, served, `muster_site_up{site="cached"} 0`)
	require.Contains(t, served, `muster_site_application{site="up",state="trial",version="v9"} 1`)

	dashboard, err := os.ReadFile("../deploy/monitoring/fleet-dashboard.json")
	require.NoError(t, err)
	groupings := regexp.MustCompile(`by \((.*)\) \((\w+)`).FindAllStringSubmatch(string(dashboard), -1)
	require.NotEmpty(t, groupings)
	for _, match := range groupings {
		for label := range strings.SplitSeq(match[1], ", ") {
			require.Regexp(t, match[2]+`\{.*\b`+label+`=`, served)
		}
	}

	names := regexp.MustCompile(`muster_(site|fleet)_\w+`)
	read := func(path string) []string {
		text, err := os.ReadFile("../" + path)
		require.NoError(t, err)
		return names.FindAllString(string(text), -1)
	}
	require.Subset(t, names.FindAllString(served, -1), read("deploy/monitoring/fleet-dashboard.json"))
	require.Subset(t, read("docs/guides/fleet.md"), names.FindAllString(served, -1))
}

func TestBounded_LimitsWhatSiteCanShow(t *testing.T) {
	long := "\"} 1\nmuster_site_up{site=\"other\"} 1\n" + strings.Repeat("ä", 10000)
	lie := api.Summary{
		Site: long, Nodes: 1, Ready: 1000, Drift: -1, Versions: map[string]int{}, Target: long, Rollout: rollout.Phase(long),
		Application: long, Config: long,
	}
	for i := range 100 {
		lie.Versions[fmt.Sprint(i, long)] = 1
		lie.Conditions = append(lie.Conditions, condition.Report{
			Condition: condition.Condition{Type: condition.Type(long), Code: condition.Code(fmt.Sprint(i, long))},
			Message:   long,
		})
	}
	require.NoError(t, json.Unmarshal([]byte(`{"ring_deadline": "2030-01-01T00:00:00+24:00"}`), &lie))
	lie.Health.LastBackup = lie.RingDeadline
	rows := []Row{{Name: "liar", Summary: bounded(lie), SeenAt: time.Now()}}
	require.NoError(t, api.WriteJSON(io.Discard, rows))
	require.Equal(t, "1/1", rows[0].Cells().Ready)
	var table strings.Builder
	require.NoError(t, WriteRows(&table, rows, true))
	require.Less(t, table.Len(), 1000)
	w := httptest.NewRecorder()
	MetricsHandler(func() ([]Row, error) { return rows, nil }).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
	require.Less(t, w.Body.Len(), 10000)
	require.Equal(t, 1, strings.Count(w.Body.String(), "\nmuster_site_up{"))
}

func FuzzParseInventory(f *testing.F) {
	f.Add([]byte("name,region\nshop-1,de\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		rows, _ := parseInventory(text)
		for name, row := range rows {
			require.True(t, roles.IsLabel(name), "the name becomes a path")
			require.Contains(t, strings.Split(string(text), "\n")[row.line-1], name)
		}
	})
}
