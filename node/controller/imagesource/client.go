package imagesource

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

// The only Site object that is used.
const (
	apiGroup = "muster-edge.github.io"
	siteName = "site"
	sitePath = "/apis/" + apiGroup + "/v1alpha1/sites/" + siteName

	crdPath = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
)

// siteCRD defines the Site resource. Its schema makes the API server reject most invalid objects.
//
//go:embed definition.json
var siteCRD []byte

// requestTimeout limits one request to the API server.
const requestTimeout = 6 * time.Second

// siteClient accesses the Site resource on the local API server.
type siteClient struct {
	client       *kubeapi.Client
	crdInstalled bool
}

func (c *siteClient) close() {
	if c.client != nil {
		c.client.Close()
	}
	*c = siteClient{}
}

// get returns the Site, if there is one.
func (c *siteClient) get(ctx context.Context, kubeconfig string) (o siteObject, exists bool, err error) {
	if c.client == nil || !c.client.IsCurrent(kubeconfig) {
		c.close()
		if c.client, err = kubeapi.Open(kubeconfig, requestTimeout); err != nil {
			return o, false, err
		}
	}
	if !c.crdInstalled {
		if err := c.installCRD(ctx); err != nil {
			return o, false, fmt.Errorf("install the Site CRD: %w", err)
		}
		c.crdInstalled = true
	}
	body, err := c.client.Get(ctx, sitePath)
	if kubeapi.IsStatus(err, http.StatusNotFound) {
		return o, false, nil
	}
	if err == nil {
		err = json.Unmarshal(body, &o)
	}
	if err != nil {
		return o, false, fmt.Errorf("read the Site resource: %w", err)
	}
	return o, true, nil
}

// installCRD creates the CRD, or updates that of an earlier version.
func (c *siteClient) installCRD(ctx context.Context) error {
	_, err := c.client.Do(ctx, http.MethodPost, crdPath, siteCRD)
	if kubeapi.IsStatus(err, http.StatusConflict) {
		_, err = c.client.Do(ctx, http.MethodPatch, crdPath+"/sites."+apiGroup, siteCRD)
	}
	return err
}

func (c *siteClient) patchStatus(ctx context.Context, status siteStatus) error {
	body, err := json.Marshal(map[string]any{"status": status})
	if err == nil {
		_, err = c.client.Do(ctx, http.MethodPatch, sitePath+"/status", body)
	}
	if err != nil && !kubeapi.IsStatus(err, http.StatusNotFound) { // it was just deleted
		return fmt.Errorf("update the status of the Site resource: %w", err)
	}
	return nil
}
