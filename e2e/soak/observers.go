package soak

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/e2e/soak/judge"
	"github.com/muster-edge/muster/internal/process"
)

const (
	saleInterval = time.Second
	saleTimeout  = 5 * time.Second
	// Each command on the laptop costs about 0.1 s of CPU time.
	verdictInterval = 4 * time.Second
	loginInterval   = 20 * time.Second
)

// journal collects observations. It is safe for concurrent use.
type journal struct {
	mu   sync.Mutex
	seen judge.Observations
}

func (j *journal) record(change func(*judge.Observations)) {
	j.mu.Lock()
	defer j.mu.Unlock()
	change(&j.seen)
}

func (j *journal) snapshot() judge.Observations {
	j.mu.Lock()
	defer j.mu.Unlock()
	o := j.seen
	o.Faults = slices.Clone(o.Faults) // the other lists are only appended to
	o.Now = time.Now()
	return o
}

// observe starts the client on the LAN, and the operator and the admin on the laptop.
func (s *soak) observe(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var observers sync.WaitGroup
	observers.Go(func() { s.makeSales(ctx) })
	observers.Go(func() { s.watchFleet(ctx) })
	observers.Go(func() {
		for process.Sleep(ctx, loginInterval) == nil {
			_ = s.reachMachines(ctx) // failures are in the journal
		}
	})
	return func() {
		cancel()
		observers.Wait()
	}
}

// makeSales starts sales at a fixed rate, so that an outage weighs the same whether sales are refused or time out.
func (s *soak) makeSales(ctx context.Context) {
	previous := make(chan struct{})
	close(previous)
	for number := 1; process.Sleep(ctx, saleInterval) == nil; number++ {
		turn, recorded := previous, make(chan struct{})
		previous = recorded
		go func() {
			defer close(recorded)
			sale := judge.Sale{Number: number, At: time.Now()}
			_, sale.Err = s.callTill(ctx, http.MethodPut, fmt.Sprintf("/sales/%d", number))
			sale.Ended = time.Now()
			<-turn
			if ctx.Err() == nil {
				s.journal.record(func(o *judge.Observations) { o.Sales = append(o.Sales, sale) })
			}
		}()
	}
	<-previous
}

// callTill sends a request to the virtual IP, and verifies that the till has the site's payment key.
func (s *soak) callTill(ctx context.Context, method, path string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, saleTimeout)
	defer cancel()
	url := fmt.Sprintf("https://%s:%d%s", s.virtualIP, tillPort, path)
	if s.usesKubectl {
		url = fmt.Sprintf("http://%s:%d%s", s.virtualIP, tillNodePort, path)
	}
	request, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return nil, err
	}
	request.Host = tillHost
	resp, err := s.lan.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", resp.Status, bytes.TrimSpace(body))
	}
	hasSigned := func(key string) bool {
		mac := hmac.New(sha256.New, []byte(key))
		mac.Write([]byte(path))
		return resp.Header.Get("Receipt") == hex.EncodeToString(mac.Sum(nil))
	}
	if !slices.ContainsFunc(*s.paymentKeys.Load(), hasSigned) {
		return nil, errors.New("the till has the wrong payment key")
	}
	return body, nil
}

// audit records which sales the application has.
func (s *soak) audit(ctx context.Context) error {
	audit := judge.Audit{At: time.Now(), Stored: map[int]bool{}}
	var numbers []int
	body, err := s.callTill(ctx, http.MethodGet, "/sales")
	if err == nil {
		err = json.Unmarshal(body, &numbers)
	}
	if err != nil {
		return fmt.Errorf("list the sales: %w", err)
	}
	for _, number := range numbers {
		audit.Stored[number] = true
	}
	s.journal.record(func(o *judge.Observations) { o.Audits = append(o.Audits, audit) })
	return nil
}

// numberRE matches the ages and counts that change in a reason while the problem stays the same.
var numberRE = regexp.MustCompile(`\d+`)

// watchFleet records Muster's verdicts, and logs each change. A command that prints no row has reported nothing.
func (s *soak) watchFleet(ctx context.Context) {
	var last string
	for process.Sleep(ctx, verdictInterval) == nil {
		var rows [1]struct{ State, Reason string }
		if err := s.query(ctx, &rows, "fleet"); err != nil || rows[0].State == "" {
			if ctx.Err() == nil {
				s.logf("  no verdict: %v", err)
			}
			continue
		}
		verdict := judge.Verdict{At: time.Now(), State: rows[0].State, Reason: rows[0].Reason}
		s.journal.record(func(o *judge.Observations) { o.Verdicts = append(o.Verdicts, verdict) })
		if gist := numberRE.ReplaceAllString(verdict.String(), ""); gist != last {
			s.logf("  verdict: %s", verdict)
			last = gist
		}
	}
}

// query decodes the output of a command on the laptop. The exit code may describe the site, so it is no error by itself.
func (s *soak) query(ctx context.Context, result any, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	out, failure := s.laptop(ctx, append(args, "-o", "json")...)
	if err := json.Unmarshal(out, result); err != nil {
		return cmp.Or(failure, err)
	}
	return nil
}

// reachMachines records whether each machine itself answers the admin.
func (s *soak) reachMachines(ctx context.Context) (failures error) {
	for machine, id := range s.identities.Range {
		var status struct{ ID string }
		err := s.query(ctx, &status, "--site", siteName, "--node", id.(string), "status")
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err == nil && status.ID != id {
			err = fmt.Errorf("node %q answered for %s", status.ID, machine)
		}
		s.journal.record(func(o *judge.Observations) {
			o.Logins = append(o.Logins, judge.Login{At: time.Now(), Machine: machine.(string), Err: err})
		})
		failures = errors.Join(failures, err)
	}
	return failures
}
