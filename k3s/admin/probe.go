package admin

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"time"

	"github.com/muster-edge/muster/k3s/upstream"
)

// ProbeAPI returns an error unless an API server answers at hostPort, with a certificate that is valid for that host
// under the cluster's CA. It sends no credentials, so a refusal is an answer. It works only on a master.
func (c *Cluster) ProbeAPI(ctx context.Context, hostPort string) error {
	ca, err := os.ReadFile(c.Root + upstream.ServerCA)
	if err != nil {
		return fmt.Errorf("read the cluster's CA: %w", err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}
	config.RootCAs.AppendCertsFromPEM(ca) // an empty pool rejects every certificate
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+hostPort+"/readyz", http.NoBody)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close() // read-only
	if resp.StatusCode >= http.StatusInternalServerError {
		return fmt.Errorf("%s answers %s", req.URL, resp.Status)
	}
	return nil
}
