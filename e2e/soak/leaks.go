package soak

import (
	"bufio"
	"context"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/repair"
)

// usage is the resource usage of one agent.
type usage struct {
	Goroutines, Files int
	Memory            int64 // resident, bytes
	State             int64 // of the state directory, bytes
	StateFiles        int
}

// The allowed growth since the site first settled. Garbage collection and reconnects cause fluctuations, whereas a leak
// grows with every action.
const (
	goroutineSlack = 120
	fileSlack      = 40
	memorySlack    = 40e6
	stateSizeSlack = 32 << 20
	stateFileSlack = 60
)

// collectUsage measures every agent.
func (s *soak) collectUsage(ctx context.Context) (map[string]usage, error) {
	if err := process.Sleep(ctx, s.quietPeriod); err != nil {
		return nil, err
	}
	rows, err := s.Status(ctx)
	if err != nil {
		return nil, err
	}
	all := map[string]usage{}
	for _, row := range rows {
		u, err := readUsage(ctx, row.AgentPID)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", row.Name, err)
		}
		u.State, u.StateFiles = measureState(filepath.Join(s.NodeDir(row.Name), "usr-local", ".muster"))
		all[row.Name] = u
	}
	return all, nil
}

// measureState counts hard links to one file once, as du does. Bundles share their layers in that way.
func measureState(dir string) (size int64, files int) {
	inodes := map[uint64]bool{}
	// The agent replaces files during the walk.
	_ = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		// A repair keeps one damaged copy of each file, which may be a layer of an image.
		isState := err == nil && !d.IsDir() && !strings.HasSuffix(path, repair.Suffix)
		var info unix.Stat_t
		if isState && unix.Lstat(path, &info) == nil && !inodes[info.Ino] {
			inodes[info.Ino] = true
			size += info.Size
		}
		return nil
	})
	return size, len(inodes)
}

func readUsage(ctx context.Context, pid int) (usage, error) {
	u := usage{}
	files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return u, err
	}
	u.Files = len(files)
	metrics, err := readMetrics(ctx, fmt.Sprintf("/proc/%d/root/run/muster/muster.sock", pid))
	if err != nil {
		return u, err
	}
	u.Goroutines, u.Memory = int(metrics["go_goroutines"]), int64(metrics["process_resident_memory_bytes"])
	if u.Goroutines == 0 || u.Memory == 0 {
		return u, fmt.Errorf("the agent's metrics lack goroutines or memory")
	}
	return u, nil
}

// readMetrics returns the values that have no labels.
func readMetrics(ctx context.Context, socket string) (map[string]float64, error) {
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}}
	defer transport.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://agent/metrics", nil)
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Client{Transport: transport, Timeout: 10 * time.Second}).Do(request)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	values := map[string]float64{}
	for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
		name, value, ok := strings.Cut(lines.Text(), " ")
		if v, err := strconv.ParseFloat(value, 64); ok && err == nil {
			values[name] = v
		}
	}
	return values, nil
}

// checkLeaks compares each agent's usage with the initial maximum of all agents, and with its own usage at the start of
// the last third.
func (s *soak) checkLeaks(ctx context.Context) error {
	now, err := s.collectUsage(ctx)
	if err != nil {
		return err
	}
	for node, u := range now {
		s.logf("%s: %d goroutines, %d files, %.1f MB; %d files of %.1f MB on disk; initial %+v, after its "+
			"last restart %+v",
			node, u.Goroutines, u.Files,
			float64(u.Memory)/1e6, u.StateFiles, float64(u.State)/1e6, s.initialUsage[node], s.lastThirdUsage[node])
		found := findLeaks(maxUsage(s.initialUsage), u)
		if before, ok := s.lastThirdUsage[node]; ok {
			found = append(found, findLeaks(before, u)...)
		}
		for _, leak := range found {
			s.leaks++
			s.logf("LEAK: %s: %s", node, leak)
		}
	}
	return nil
}

// maxUsage returns the maximum of each resource over all agents.
func maxUsage(all map[string]usage) (m usage) {
	for _, u := range all {
		m.Goroutines, m.Files = max(m.Goroutines, u.Goroutines), max(m.Files, u.Files)
		m.Memory, m.State, m.StateFiles = max(m.Memory, u.Memory), max(m.State, u.State),
			max(m.StateFiles, u.StateFiles)
	}
	return m
}

// findLeaks describes the resources that grew by more than their slack.
func findLeaks(before, now usage) (found []string) {
	for _, w := range []struct {
		resource           string
		before, now, slack int64
	}{
		{"goroutines", int64(before.Goroutines), int64(now.Goroutines), goroutineSlack},
		{"open files", int64(before.Files), int64(now.Files), fileSlack},
		{"bytes of memory", before.Memory, now.Memory, memorySlack},
		{"bytes on disk", before.State, now.State, stateSizeSlack},
		{"files on disk", int64(before.StateFiles), int64(now.StateFiles), stateFileSlack},
	} {
		if w.now > w.before+w.slack {
			found = append(found, fmt.Sprintf("%d %s, up from %d", w.now, w.resource, w.before))
		}
	}
	return found
}
