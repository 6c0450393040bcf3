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

// ErrRefused means that the server rejected the request and a retry will not help. The error includes the server's
// explanation.
var ErrRefused = errors.New("refused")

const (
	maxConfigSize  = 2 << 20 // matches the limit in package config
	requestTimeout = 30 * time.Second
)

// FetchConfig fetches this machine's cloud-config from the server (muster.netboot=URL on the kernel command line). The
// response is encrypted to an ephemeral key. Errors are meant for the machine's console, and retries are up to the
// caller.
func FetchConfig(ctx context.Context, server string, m Machine) ([]byte, error) {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		return nil, err
	}
	proof := sha256.Sum256(m.secret)
	sealed, err := post(ctx, server+"/configuration", configRequest{m, key.Recipient().String(), proof[:]})
	if err != nil {
		return nil, fmt.Errorf("fetch the configuration from %s: %w", server, err)
	}
	plain, err := age.Decrypt(bytes.NewReader(sealed), key)
	if err == nil {
		sealed, err = io.ReadAll(plain)
	}
	if err != nil {
		return nil, fmt.Errorf("read the configuration from %s: %w", server, err)
	}
	return sealed, nil
}

// ReportWritten notifies the server that the disk is written and the machine is rebooting. The server then ignores its
// PXE requests, so firmware that tries the network first falls through to the disk. An installer that finds a complete
// installation also calls it.
func ReportWritten(ctx context.Context, server string, m Machine) error {
	return reportRestart(ctx, server, m, "")
}

// ReportDeclined sends the server the reason why this machine was not installed. The machine then reboots and gets no
// further boot offers.
func ReportDeclined(ctx context.Context, server string, m Machine, reason string) error {
	return reportRestart(ctx, server, m, fmt.Sprintf("%.*s", maxReasonLen, reason))
}

func reportRestart(ctx context.Context, server string, m Machine, reason string) error {
	if _, err := post(ctx, server+"/written", restartReport{m, reason}); err != nil {
		return fmt.Errorf("report the reboot to %s: %w", server, err)
	}
	return nil
}

// State is the status that an installed system reports.
type State struct {
	Hostname string `json:"hostname"`
	Joined   bool   `json:"joined"` // the machine is a node and healthy in its role
	// Conditions are the agent's errors and pending conditions. They are sent as text, because the server may run
	// another version and does not know the hostnames.
	Conditions condition.Reports `json:"conditions"`
}

const (
	reportInterval = 10 * time.Second
	// reportTimeout is how long to keep reporting. The server may be a laptop that has moved on to the next site.
	reportTimeout = 6 * time.Hour
)

// Report sends the machine's status to the server that installed it, until the machine has joined. It then removes the
// receipt at path, as it also does if the server refuses the report or reportTimeout expires. Without a receipt it does
// nothing.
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
		return errors.Join(fmt.Errorf("read the netboot installation record: %w", err), os.Remove(path))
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
			return nil // resumes on the next start
		case <-deadline.C:
			return os.Remove(path)
		case <-tick.C:
		}
	}
}

// directClient bypasses proxies, because the server is on the local network.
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
	// Encryption adds a few hundred bytes.
	resp, err := io.ReadAll(io.LimitReader(response.Body, maxConfigSize+maxMessageSize+1))
	switch {
	case err != nil:
		return nil, err
	case len(resp) > maxConfigSize+maxMessageSize:
		return nil, errors.New("response is too large")
	case response.StatusCode == http.StatusOK:
		return resp, nil
	}
	err = errors.New(strings.TrimSpace(string(resp[:min(len(resp), 512)])))
	if response.StatusCode == http.StatusForbidden {
		err = fmt.Errorf("%w: %w", ErrRefused, err)
	}
	return nil, err
}
