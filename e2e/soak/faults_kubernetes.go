package soak

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/lab"
)

// deletableKinds omits volumes, their claims and their owners. It also omits ServiceAccounts, because recreating one
// does not make its pods' tokens valid again.
const deletableKinds = "deployments,daemonsets,pods,services,endpointslices,configmaps,secrets"

// object is the part of a Kubernetes object that faults need.
type object struct {
	Kind     string
	Metadata struct {
		Namespace, Name, GenerateName string
		OwnerReferences               []struct{ Controller bool }
	}
	Spec struct{ Replicas int }
	Type string
	Data map[string]string
}

var hashSuffixRE = regexp.MustCompile(`(-[0-9a-f]{8,10})?-?$`)

// target names the object without the suffixes that Kubernetes generates.
func (o object) target() string {
	stem := hashSuffixRE.ReplaceAllString(cmp.Or(o.Metadata.GenerateName, o.Metadata.Name), "")
	return strings.ToLower(o.Kind) + "/" + o.Metadata.Namespace + "/" + stem
}

func (o object) isInShop() bool { return o.Metadata.Namespace == shopNamespace }

func (o object) hasController() bool {
	return slices.ContainsFunc(o.Metadata.OwnerReferences, func(owner struct{ Controller bool }) bool { return owner.Controller })
}

// isGeneratedSecret reports whether an operator would replace the object late, or with a password that no pod has.
func (o object) isGeneratedSecret() bool { return o.Kind == "Secret" && o.hasController() }

// args returns the arguments of a kubectl command on the object.
func (o object) args(command ...string) []string {
	return append(command, "--namespace", o.Metadata.Namespace, o.Kind+"/"+o.Metadata.Name)
}

func (s *soak) kubectl(ctx context.Context, args ...string) (string, error) {
	return s.kubectlWithInput(ctx, nil, args...)
}

func (s *soak) kubectlWithInput(ctx context.Context, input io.Reader, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	var out, stderr bytes.Buffer
	if err := s.Kubectl(ctx, lab.Command{Args: args, Stdin: input, Stdout: &out, Stderr: &stderr}); err != nil {
		return "", fmt.Errorf("%w: %s", err, stderr.String())
	}
	return out.String(), nil
}

func (s *soak) objects(ctx context.Context, kinds string) ([]object, error) {
	out, err := s.kubectl(ctx, "get", kinds, "--all-namespaces", "-o", "json")
	if err != nil {
		return nil, err
	}
	var list struct{ Items []object }
	err = json.Unmarshal([]byte(out), &list)
	return list.Items, err
}

func (s *soak) deleteObject(ctx context.Context) (faults []fault, err error) {
	objects, err := s.objects(ctx, deletableKinds)
	for _, o := range objects {
		isLasting := o.isInShop() && !o.hasController()
		faults = append(faults, fault{target: o.target(), needsBundle: isLasting, inject: func(ctx context.Context, lift *undoStack) error {
			if !o.hasController() || o.isGeneratedSecret() {
				// Helm's next upgrade would conflict with another field manager.
				manifest, err := s.kubectl(ctx, o.args("get", "--show-managed-fields", "-o", "json")...)
				if err != nil {
					return err
				}
				lift.push(onceAPIResponds(func(ctx context.Context) error { return s.restore(ctx, o, manifest) }))
			}
			_, err := s.kubectl(ctx, o.args("delete", "--ignore-not-found", fmt.Sprint("--wait=", o.Kind != "Pod"))...)
			return err
		}})
	}
	return faults, err
}

// restore creates a deleted object again, unless something else has done so. A generated Secret gets its data back.
func (s *soak) restore(ctx context.Context, o object, manifest string) error {
	found, err := s.kubectl(ctx, o.args("get", "--ignore-not-found", "-o", "name")...)
	switch {
	case err != nil:
	case found == "":
		_, err = s.kubectlWithInput(ctx, strings.NewReader(manifest), "create", "--validate=false", "-f", "-")
	case o.isGeneratedSecret():
		err = s.patchData(ctx, o, o.Data)
	}
	return err
}

func (s *soak) patchData(ctx context.Context, o object, data map[string]string) error {
	patch, _ := json.Marshal(map[string]any{"data": data}) // strings are always encodable
	_, err := s.kubectl(ctx, o.args("patch", "--patch", string(patch))...)
	return err
}

// editObject gives a key of one of the chart's Secrets another value, and restarts the tills.
func (s *soak) editObject(ctx context.Context) (faults []fault, err error) {
	objects, err := s.objects(ctx, "secrets")
	for _, o := range objects {
		isFromChart := o.Type != "helm.sh/release.v1" && !o.hasController()
		if !isFromChart || !o.isInShop() {
			continue
		}
		for key, original := range o.Data {
			set := func(ctx context.Context, value string) error {
				if err := s.patchData(ctx, o, map[string]string{key: value}); err != nil {
					return err
				}
				return s.restartTills(ctx)
			}
			faults = append(faults, fault{target: o.target() + "/" + key, inject: func(ctx context.Context, lift *undoStack) error {
				lift.push(onceAPIResponds(func(ctx context.Context) error { return set(ctx, original) }))
				return set(ctx, base64.StdEncoding.EncodeToString([]byte("edited")))
			}})
		}
	}
	return faults, err
}

// misrouteService points the till's Service at a port on which nothing listens. All pods stay ready.
func (s *soak) misrouteService(ctx context.Context) ([]fault, error) {
	original, err := s.kubectl(ctx, "get", "--namespace", shopNamespace, "service/till", "-o", "jsonpath={.spec.ports}")
	patch := func(ctx context.Context, path, value string) error {
		change := fmt.Sprintf(`[{"op": "replace", "path": %q, "value": %s}]`, path, value)
		_, err := s.kubectl(ctx, "patch", "--namespace", shopNamespace, "service/till", "--type=json", "--patch", change)
		return err
	}
	return []fault{{target: "service/shop/till", inject: func(ctx context.Context, lift *undoStack) error {
		lift.push(onceAPIResponds(func(ctx context.Context) error { return patch(ctx, "/spec/ports", original) }))
		return patch(ctx, "/spec/ports/0/targetPort", "1")
	}}}, err
}

func (s *soak) scaleToZero(ctx context.Context) (faults []fault, err error) {
	objects, err := s.objects(ctx, "deployments,statefulsets")
	for _, o := range objects {
		scale := func(ctx context.Context, replicas int) error {
			_, err := s.kubectl(ctx, o.args("scale", "--replicas", strconv.Itoa(replicas))...)
			return err
		}
		faults = append(faults, fault{target: o.target(), needsBundle: o.isInShop(), inject: func(ctx context.Context, lift *undoStack) error {
			lift.push(onceAPIResponds(func(ctx context.Context) error { return scale(ctx, o.Spec.Replicas) }))
			return scale(ctx, 0)
		}})
	}
	return faults, err
}

// onceAPIResponds repeats a step until it succeeds, because the fault may have restarted K3s.
func onceAPIResponds(request step) step {
	return func(ctx context.Context) error { return poll(ctx, changeTimeout, request) }
}
