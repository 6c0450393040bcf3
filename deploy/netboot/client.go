package netboot

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"reflect"
	"strings"
	"time"

	"filippo.io/age"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
)

// ErrRefused says that the server will not change its mind by itself. The text is the server's, and says what to do.
var ErrRefused = errors.New("refused")

const (
	maxConfigSize  = 2 << 20 // as internal/config takes
	requestTimeout = 30 * time.Second
)

// FetchConfig returns the cloud-config that the server (muster.netboot=URL of the kernel command line) has for this
// machine. It comes encrypted to a key that is made here and forgotten. Errors are for the console of the machine; the
// caller asks again for as long as it likes.
func FetchConfig(ctx context.Context, server string, m Machine) ([]byte, error) {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		return nil, err
	}
	proof := sha256.Sum256(m.secret)
	sealed, err := post(ctx, server+"/configuration", configRequest{m, key.Recipient().String(), proof[:]})
	if err != nil {
		return nil, fmt.Errorf("ask %s for the configuration: %w", server, err)
	}
	plain, err := age.Decrypt(bytes.NewReader(sealed), key)
	if err == nil {
		sealed, err = io.ReadAll(plain)
	}
	if err != nil {
		return nil, fmt.Errorf("read the configuration of %s: %w", server, err)
	}
	return sealed, nil
}

// ReportWritten tells the server that this machine's disk is written and that it restarts now. Firmware that tries the
// network first gets no answer then, and goes on to the disk. Also an installer says so that finds the disk finished.
func ReportWritten(ctx context.Context, server string, m Machine) error {
	return reportRestart(ctx, server, m, "")
}

// ReportDeclined tells the server why this machine is not installed. It restarts now, and is offered nothing any more.
func ReportDeclined(ctx context.Context, server string, m Machine, reason string) error {
	return reportRestart(ctx, server, m, fmt.Sprintf("%.*s", maxReasonLen, reason))
}

func reportRestart(ctx context.Context, server string, m Machine, reason string) error {
	if _, err := post(ctx, server+"/written", restartReport{m, reason}); err != nil {
		return fmt.Errorf("tell %s that this machine restarts: %w", server, err)
	}
	return nil
}

// State is what an installed system says of itself.
type State struct {
	Hostname string `json:"hostname"`
	Joined   bool   `json:"joined"` // it is a node, healthy in its role
	// Conditions are the agent's errors and pending conditions. They are rendered, because the server may be of
	// another version and does not know the hostnames.
	Conditions condition.Reports `json:"conditions"`
}

const (
	reportInterval = 10 * time.Second
	// reportTimeout is how long the server may be away: a laptop that was carried to the next site does not come back.
	reportTimeout = 6 * time.Hour
)

// Report tells the server that installed this machine that its system has started, and what it waits for, until it has
// joined. Then the note at path is removed, and so it is when the server refuses or was away for hours. Without a note
// there is nothing to do.
func Report(ctx context.Context, path string, getState func(context.Context) State) error {
	return report(ctx, path, getState, func(ctx context.Context, url string, status statusReport) error {
		_, err := post(ctx, url, status)
		return err
	})
}

func report(
	ctx context.Context, path string, getState func(context.Context) State,
	notify func(ctx context.Context, url string, status statusReport) error,
) error {
	text, err := durable.ReadFileLimit(path, maxMessageSize)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var rcpt receipt
	if err == nil {
		err = json.Unmarshal(text, &rcpt)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("read who installed this machine: %w", err), os.Remove(path))
	}
	deadline := time.NewTimer(reportTimeout)
	defer deadline.Stop()
	tick := time.NewTicker(reportInterval)
	defer tick.Stop()
	for reported := (*State)(nil); ; {
		state := getState(ctx)
		if reported == nil || !reflect.DeepEqual(*reported, state) {
			err := notify(ctx, rcpt.Server+"/installed", statusReport{rcpt.Machine, rcpt.Secret, state})
			if errors.Is(err, ErrRefused) || (err == nil && state.Joined) {
				return os.Remove(path)
			}
			if err == nil {
				reported = &state
			}
		}
		select {
		case <-ctx.Done():
			return nil // the next start goes on
		case <-deadline.C:
			return os.Remove(path)
		case <-tick.C:
		}
	}
}

// directClient asks a server of the same network, to which no proxy leads.
var directClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: requestTimeout}

func post(ctx context.Context, url string, payload any) ([]byte, error) {
	body, err := json.Marshal(payload)
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	response, err := directClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	// Encryption adds some hundred bytes.
	resp, err := io.ReadAll(io.LimitReader(response.Body, maxConfigSize+maxMessageSize+1))
	switch {
	case err != nil:
		return nil, err
	case len(resp) > maxConfigSize+maxMessageSize:
		return nil, errors.New("the answer is too long")
	case response.StatusCode == http.StatusOK:
		return resp, nil
	}
	err = errors.New(strings.TrimSpace(string(resp[:min(len(resp), 512)])))
	if response.StatusCode == http.StatusForbidden {
		err = fmt.Errorf("%w: %w", ErrRefused, err)
	}
	return nil, err
}
