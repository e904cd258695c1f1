package provider

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	revolve "revolve.invalid/client"
)

const privateKey = "revolve"

// document is a resource as the API accepts and returns it, without its status.
type document struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name               any    `json:"name"`
		Labels             any    `json:"labels,omitempty"`
		Generation         int64  `json:"generation,omitempty"`
		ExpectedGeneration *int64 `json:"expectedGeneration,omitempty"`
	} `json:"metadata"`
	Spec object `json:"spec"`
}

type applyRequest struct {
	Resources   [1]document `json:"resources"`
	Secrets     object      `json:"secrets"`
	DryRun      bool        `json:"dryRun"`
	CompareOnly bool        `json:"compareOnly"`
}

type resourceChange struct {
	Action string
	After  document
	Notes  []string
	// NoteCodes has the code of each note. Nodes of release 0.4 send none.
	NoteCodes []string
}

// baseline is the private state of a resource. It holds no secret.
type baseline struct {
	// Declared and Stored are the request and the response of the last apply. Both are nil after an import.
	Declared, Stored object
	// Generation is the generation that the state reflects.
	Generation int64
}

// flatten returns the form that [kind.root] describes.
func (d document) flatten() object {
	fields := object{"name": d.Metadata.Name, "labels": d.Metadata.Labels}
	maps.Copy(fields, d.Spec)
	return fields
}

func (k *kind) newApplyRequest(plan tftypes.Value) *applyRequest {
	d := document{APIVersion: "revolve/v1", Kind: k.name, Spec: k.root.toJSON(plan).(object)}
	d.Metadata.Name, d.Metadata.Labels = d.Spec["name"], d.Spec["labels"]
	delete(d.Spec, "name")
	delete(d.Spec, "labels")
	return &applyRequest{Resources: [1]document{d}, Secrets: object{}}
}

// addSecrets adds the write-only arguments. The document only refers to them, so no refusal can quote one.
func (r *applyRequest) addSecrets(root *field, config tftypes.Value) {
	reference := func(name string, secret any) object {
		r.Secrets[name] = secret
		return object{"env": name}
	}
	for argument, value := range membersOf(config) {
		f := root.fields[argument]
		if f == nil || !f.isWriteOnly {
			continue
		}
		switch secret := f.toJSON(value).(type) {
		case string:
			r.Resources[0].Spec[f.key] = reference(argument, secret)
		case object:
			for name := range secret {
				secret[name] = reference(argument+"."+name, secret[name])
			}
			r.Resources[0].Spec[f.key] = secret
		}
	}
}

func (c *cluster) apply(ctx context.Context, body *applyRequest) (resourceChange, error) {
	var response struct{ Changes [1]resourceChange }
	// A repeated write would conflict with its own first attempt.
	request := revolve.Request{Method: http.MethodPost, Path: "/v1/apply", Body: body, Idempotent: body.DryRun}
	err := c.call(ctx, manageScope, request, &response)
	return response.Changes[0], err
}

type privateState interface {
	GetKey(ctx context.Context, key string) ([]byte, diag.Diagnostics)
}

func readPrivate[T any](ctx context.Context, private privateState, diagnostics *diag.Diagnostics) (result T) {
	data, problems := private.GetKey(ctx, privateKey)
	diagnostics.Append(problems...)
	if data != nil {
		reportError(diagnostics, "read the private state", json.Unmarshal(data, &result))
	}
	return result
}

func encodeJSON(value any) []byte {
	data, err := json.Marshal(value)
	if err != nil {
		panic(fmt.Sprintf("plain data can always be encoded: %v", err))
	}
	return data
}
