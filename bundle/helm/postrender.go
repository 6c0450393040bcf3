package helm

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"

	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/muster-edge/muster/internal/process"
)

// postRenderer receives the manifest that Helm is about to apply, hooks included, and returns what to apply instead.
// Unlike a separate `helm template`, it sees the results of lookups and random functions that Helm will use.
type postRenderer func(manifest []byte) ([]byte, error)

// postRendererPlugin connects Helm, which takes a post-renderer only as a plugin, to two pipes of the agent. A manifest
// holds secrets, so it is never written to a file. A NUL byte ends it, because Helm keeps the first pipe open.
const postRendererPlugin = `apiVersion: v1
type: postrenderer/v1
name: muster
version: 1.0.0
runtime: subprocess
runtimeConfig:
  platformCommand:
    - {command: /bin/sh, args: [-c, 'cat >&3 && printf "\0" >&3 && cat <&4']}
`

// attach makes a Helm command use the post-renderer. The caller must call wait after Helm has exited. It returns the
// post-renderer's error, which also makes Helm fail before it changes anything.
func (p postRenderer) attach(cmd *exec.Cmd) (wait func() error, err error) {
	plugins := filepath.Join(cmd.Dir, "plugins")
	dir := filepath.Join(plugins, "muster")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(dir, "plugin.yaml"), []byte(postRendererPlugin), 0o600); err != nil {
		return nil, err
	}
	input, pluginOutput, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	pluginInput, output, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, input.Close(), pluginOutput.Close())
	}
	cmd.Args = append(cmd.Args, "--post-renderer=muster")
	cmd.Env = append(cmd.Env, "HELM_PLUGINS="+plugins)
	cmd.ExtraFiles = []*os.File{pluginOutput, pluginInput}
	result := make(chan error, 1)
	go func() {
		defer output.Close()
		manifest, err := bufio.NewReader(io.LimitReader(input, process.MaxOutputSize)).ReadBytes(0)
		if err != nil && len(manifest) == process.MaxOutputSize {
			_ = input.Close() // ends the plugin, and so Helm
			result <- fmt.Errorf("render the chart: %w", process.ErrOutputTooLarge)
			return
		}
		if err != nil { // Helm has exited without a manifest
			result <- nil
			return
		}
		if manifest, err = p(manifest[:len(manifest)-1]); err == nil {
			_, _ = output.Write(manifest) // fails only if Helm has exited
		}
		result <- err
	}()
	return func() error {
		for _, pipe := range []*os.File{input, output, pluginInput, pluginOutput} {
			_ = pipe.Close() // only to end the goroutine
		}
		return <-result
	}, nil
}

// customize applies [Options.Manifest] and [Options.Edit]. It returns the result, and its objects.
func (opts Options) customize(manifest []byte, namespace string) (_ []byte, all []object, err error) {
	var stored []object
	for _, o := range opts.Manifest {
		stored = append(stored, object{*o})
	}
	manifest, err = editManifest(manifest, namespace, func(o object) (bool, error) {
		return stored == nil || o.isHook() || o.groupKind() == kindNamespace, nil
	})
	manifest, appendErr := appendManifest(manifest, stored)
	all, parseErr := parseManifest(manifest, namespace)
	if err := cmp.Or(err, appendErr, parseErr); err != nil || opts.Edit == nil {
		return manifest, all, err
	}
	if err := opts.Edit(exported(all)); err != nil {
		return nil, nil, err
	}
	rest := all
	manifest, err = editManifest(manifest, namespace, func(o object) (bool, error) {
		maps.Copy(o.Object, rest[0].Object)
		rest = rest[1:]
		return true, nil
	})
	return manifest, all, err
}

// editManifest calls edit for each named object, and omits those that it does not keep. A document whose objects edit
// leaves alone keeps its text.
func editManifest(manifest []byte, namespace string, edit func(object) (keep bool, err error)) ([]byte, error) {
	edited := []byte("# Helm refuses an empty result.\n")
	for documents := yaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(manifest))); ; {
		text, err := documents.Read()
		if errors.Is(err, io.EOF) {
			return edited, nil
		} else if err != nil {
			return nil, errInvalidManifest
		}
		before, err := parseManifest(text, namespace)
		if err != nil {
			return nil, err
		}
		var after []object
		for _, o := range before {
			o = object{*o.DeepCopy()}
			if keep, err := edit(o); err != nil {
				return nil, err
			} else if keep {
				after = append(after, o)
			}
		}
		if reflect.DeepEqual(before, after) {
			edited = append(append(edited, "---\n"...), text...)
		} else if edited, err = appendManifest(edited, after); err != nil {
			return nil, err
		}
	}
}

// appendManifest appends one YAML document for each object.
func appendManifest(manifest []byte, objects []object) ([]byte, error) {
	for _, o := range objects {
		text, err := json.Marshal(o.Object)
		if err != nil {
			return nil, err
		}
		manifest = append(append(append(manifest, "---\n"...), text...), '\n')
	}
	return manifest, nil
}
