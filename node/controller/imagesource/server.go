package imagesource

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/muster-edge/muster/node/k3s/kubeapi"
)

// The one object that counts.
const (
	group = "muster-edge.github.io"
	name  = "site"
	path  = "/apis/" + group + "/v1alpha1/sites/" + name

	definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
)

// definition tells Kubernetes what a Site is, and refuses most of what is wrong with one before we see it.
//
//go:embed definition.json
var definition []byte

// askTimeout bounds one question to the API server.
const askTimeout = 6 * time.Second

// server is the API server of this machine.
type server struct {
	client  *kubeapi.Client
	defined bool // it knows what a Site is
}

func (s *server) close() {
	if s.client != nil {
		s.client.Close()
	}
	*s = server{}
}

// read returns the Site, if there is one.
func (s *server) read(ctx context.Context, kubeconfig string) (o object, there bool, err error) {
	if s.client == nil || !s.client.Reads(kubeconfig) {
		s.close()
		if s.client, err = kubeapi.Open(kubeconfig, askTimeout); err != nil {
			return o, false, err
		}
	}
	if !s.defined {
		if err := s.define(ctx); err != nil {
			return o, false, fmt.Errorf("tell Kubernetes what a Site is: %w", err)
		}
		s.defined = true
	}
	body, err := s.client.Get(ctx, path)
	if kubeapi.Answered(err, http.StatusNotFound) {
		return o, false, nil
	}
	if err == nil {
		err = json.Unmarshal(body, &o)
	}
	if err != nil {
		return o, false, fmt.Errorf("read the resource Site: %w", err)
	}
	return o, true, nil
}

// define writes the definition, or changes that of an earlier version.
func (s *server) define(ctx context.Context) error {
	_, err := s.client.Do(ctx, http.MethodPost, definitions, definition)
	if kubeapi.Answered(err, http.StatusConflict) {
		_, err = s.client.Do(ctx, http.MethodPatch, definitions+"/sites."+group, definition)
	}
	return err
}

func (s *server) answer(ctx context.Context, said status) error {
	body, err := json.Marshal(map[string]any{"status": said})
	if err == nil {
		_, err = s.client.Do(ctx, http.MethodPatch, path+"/status", body)
	}
	if err != nil && !kubeapi.Answered(err, http.StatusNotFound) { // it was just deleted
		return fmt.Errorf("write the status of the resource Site: %w", err)
	}
	return nil
}
