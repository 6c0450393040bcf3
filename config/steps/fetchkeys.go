package steps

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/mudler/yip/pkg/executor"
	"github.com/mudler/yip/pkg/logger"
	"github.com/mudler/yip/pkg/plugins"
	"github.com/mudler/yip/pkg/schema"
	"github.com/twpayne/go-vfs/v5"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/process"
)

// yip fetches SSH keys without verifying the server's certificate. So they are fetched here.

// Limits for one source of keys.
const (
	keyAttempts      = 10 // as in yip: DNS and the clock may need a moment after the network is up
	keyRetryInterval = time.Second
	keyTimeout       = 10 * time.Second // for one attempt
	maxKeyBytes      = 256 << 10
)

// keySources returns the sources of keys in a step, by user.
func keySources(step schema.Stage) map[string][]string {
	sources := map[string][]string{}
	add := func(user string, entries []string) {
		for _, line := range stagespec.KeyLines(entries) {
			if stagespec.IsKeySource(line) {
				sources[user] = append(sources[user], line)
			}
		}
	}
	for name, user := range step.Users {
		add(name, user.SSHAuthorizedKeys)
	}
	for name, entries := range step.SSHKeys {
		add(name, entries)
	}
	return sources
}

// keyURL returns the https URL of a source. The error does not quote the source, which may contain a password.
func keyURL(source string) (*url.URL, error) {
	if provider, name, _ := strings.Cut(source, ":"); provider == "github" || provider == "gitlab" {
		return &url.URL{Scheme: "https", Host: provider + ".com", Path: "/" + name + ".keys"}, nil
	}
	u, err := url.Parse(source)
	if err != nil || u.Scheme != "https" {
		return nil, errors.New("SSH keys are fetched only from github:NAME, gitlab:NAME or an https URL")
	}
	return u, nil
}

// fetchKeysAction returns the action that fetches and authorizes the SSH keys from a step's sources. The fetched keys
// replace those that the same source returned earlier. If a source fails, its earlier keys are kept.
func fetchKeysAction(ctx context.Context, client *http.Client) executor.Plugin {
	return func(_ logger.Interface, step schema.Stage, files vfs.FS, _ plugins.Console) error {
		var errs []error
		sources := keySources(step)
		for _, user := range slices.Sorted(maps.Keys(sources)) {
			for _, source := range sources[user] {
				keys, err := fetchKeys(ctx, client, source)
				if err != nil {
					errs = append(errs, fmt.Errorf("fetch SSH keys for %s: %w", user, err))
					continue
				}
				errs = append(errs, replaceFetchedKeys(files, user, source, keys))
			}
		}
		return errors.Join(errs...)
	}
}

// replaceFetchedKeys authorizes and caches keys in place of those that their source returned before.
func replaceFetchedKeys(files vfs.FS, user, source string, keys []string) error {
	for i := range keys {
		keys[i] += " " + sourceID(source)
	}
	return errors.Join(
		updateKeys(files, user, func(line string) bool { return comesFrom(line, source) }, keys...),
		vfs.MkdirAll(files, keyCacheDir, 0o700),
		replaceFile(files, path.Join(keyCacheDir, sourceID(source)), strings.Join(keys, "\n"), 0o600))
}

// fetchKeys returns the keys of a source as lines of authorized_keys. An empty response has none.
func fetchKeys(ctx context.Context, client *http.Client, source string) ([]string, error) {
	u, err := keyURL(source)
	if err != nil {
		return nil, err
	}
	for attempt := 1; ; attempt++ {
		body, retry, err := getKeys(ctx, client, u)
		if err == nil {
			return parseKeys(body)
		}
		if !retry || attempt == keyAttempts {
			// Do not wrap the error: the caller applies fetch.CleanError again, which would repeat its hint.
			return nil, errors.New(fetch.CleanError(err).Error())
		}
		if process.Sleep(ctx, keyRetryInterval) != nil {
			return nil, ctx.Err()
		}
	}
}

// getKeys makes one request. retry reports whether its error may be temporary.
func getKeys(ctx context.Context, client *http.Client, u *url.URL) (body string, retry bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, keyTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return "", false, err
	}
	response, err := fetch.WithoutDowngrade(client).Do(request)
	if err != nil {
		_, unverified := errors.AsType[*tls.CertificateVerificationError](err)
		badCertificate := unverified && fetch.DescribeClockSkew(err) == ""
		return "", !badCertificate && !errors.Is(err, fetch.ErrDowngrade), err
	}
	defer response.Body.Close() // read-only
	if response.StatusCode != http.StatusOK {
		return "", false, fetch.StatusError(response)
	}
	data, err := io.ReadAll(io.LimitReader(response.Body, maxKeyBytes+1))
	if len(data) > maxKeyBytes {
		return "", false, fmt.Errorf("the response is larger than %d bytes", maxKeyBytes)
	}
	return string(data), true, err
}

// parseKeys returns the lines that are keys. A response with other text and no key, such as a web page, is an error.
func parseKeys(body string) ([]string, error) {
	lines := slices.DeleteFunc(stagespec.KeyLines([]string{body}), func(line string) bool { return line[0] == '#' })
	keys := slices.DeleteFunc(slices.Clone(lines), func(line string) bool {
		_, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line))
		return err != nil
	})
	if len(keys) == 0 && len(lines) > 0 {
		return nil, errors.New("the response contains no SSH key")
	}
	return keys, nil
}
