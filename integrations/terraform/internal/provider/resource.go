package provider

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	revolve "revolve.invalid/client"
)

// The arguments that exist only in Terraform.
const (
	secretsVersion  = "secrets_wo_version"
	initialRotation = "initial_rotation"
)

// kindResource manages the resources of any one kind.
type kindResource struct {
	*kind
	cluster *cluster
}

var (
	_ resource.ResourceWithImportState    = (*kindResource)(nil)
	_ resource.ResourceWithModifyPlan     = (*kindResource)(nil)
	_ resource.ResourceWithValidateConfig = (*kindResource)(nil)
)

func (r *kindResource) Metadata(_ context.Context, _ resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = "revolve_" + snakeCase(r.name)
}

func (r *kindResource) Schema(_ context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	attributes := r.root.attributes(r.root)
	attributes["id"] = schema.StringAttribute{Computed: true, Description: "The name, once the resource exists. Import by this id"}
	if secrets := r.updatableSecrets(); len(secrets) > 0 {
		attributes[secretsVersion] = schema.Int64Attribute{
			Optional: true, Description: "Change this number to send `" + strings.Join(secrets, "` and `") + "` again",
		}
	}
	if r.name == "Schedule" {
		attributes[initialRotation] = schema.BoolAttribute{
			Optional: true,
			Description: "When the schedule is created and its credential has no value, rotate it and wait for the value. " +
				"This overwrites a password that was not adopted",
		}
	}
	resp.Schema = schema.Schema{Description: r.root.description, Attributes: attributes}
}

func (r *kindResource) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	applied := r.write(ctx, req.Plan.Raw, nil, &req.Config.Raw, 0, &resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	plan := membersOf(req.Plan.Raw)
	plan["id"] = plan["name"]
	resp.State.Raw = tftypes.NewValue(req.Plan.Raw.Type(), plan)
	resp.Diagnostics.Append(resp.Private.SetKey(ctx, privateKey, encodeJSON(applied))...)
	if rotate, ok := plan[initialRotation]; ok && valueAs[bool](rotate) {
		err := r.cluster.createFirstVersion(ctx, nameOf(req.Plan.Raw), valueAs[string](plan["credential"]))
		reportError(&resp.Diagnostics, "complete the initial rotation", err)
	}
}

func (r *kindResource) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	var secrets *tftypes.Value
	if differs(req.Plan.Raw, req.State.Raw, secretsVersion) {
		secrets = &req.Config.Raw
	}
	previous := readPrivate[baseline](ctx, req.Private, &resp.Diagnostics)
	applied := r.write(ctx, req.Plan.Raw, r.root.toJSON(req.State.Raw).(object), secrets, previous.Generation, &resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}
	resp.State.Raw = req.Plan.Raw
	resp.Diagnostics.Append(resp.Private.SetKey(ctx, privateKey, encodeJSON(applied))...)
}

func (r *kindResource) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	name := nameOf(req.State.Raw)
	var current document
	err := r.cluster.get(ctx, itemPath(r.collection, name), &current)
	if r.isNotFound(err) {
		resp.State.RemoveResource(ctx)
		return
	}
	if reportError(&resp.Diagnostics, "read "+r.label(name), err) {
		return
	}
	applied := readPrivate[baseline](ctx, req.Private, &resp.Diagnostics)
	fields := mergeDrift(applied.Declared, applied.Stored, current.flatten()).(object)
	if applied.Declared != nil && applied.Declared[r.keptIfOmitted] == nil {
		// An apply would not undo a change of this field, so the change is not drift.
		delete(fields, r.keptIfOmitted)
	}
	members, err := r.root.membersFromJSON(fields)
	if reportError(&resp.Diagnostics, "read "+r.label(name)+" with this version of the provider", err) {
		return
	}
	state := membersOf(req.State.Raw)
	for argument, value := range members {
		// Comparing as JSON preserves the null elements of a map, which are never sent.
		if f := r.root.fields[argument]; !reflect.DeepEqual(f.toJSON(value), f.toJSON(state[argument])) {
			state[argument] = value
		}
	}
	state["id"] = state["name"]
	resp.State.Raw = tftypes.NewValue(req.State.Raw.Type(), state)
	applied.Generation = current.Metadata.Generation
	resp.Diagnostics.Append(resp.Private.SetKey(ctx, privateKey, encodeJSON(applied))...)
}

func (r *kindResource) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	name := nameOf(req.State.Raw)
	if err := r.remove(ctx, name); !r.isNotFound(err) {
		remedies := map[string]string{"in_use": "resolve this and apply again, or keep the resource in Revolve with a `removed` block"}
		reportError(&resp.Diagnostics, "destroy "+r.label(name), r.translateError(err, remedies))
	}
}

func (r *kindResource) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	resource.ImportStatePassthroughID(ctx, path.Root("name"), req, resp)
}

// write applies the plan if the resource still has the given generation, which is 0 for one that does not exist.
func (r *kindResource) write(
	ctx context.Context, plan tftypes.Value, prior object, secrets *tftypes.Value, generation int64, diagnostics *diag.Diagnostics,
) baseline {
	name, request := nameOf(plan), r.newApplyRequest(plan)
	declared := request.Resources[0].flatten()
	spec := request.Resources[0].Spec
	if _, wasList := prior[r.keptIfOmitted].([]any); wasList && spec[r.keptIfOmitted] == nil {
		// The plan has shown that the list is removed, and omitting it would keep it.
		spec[r.keptIfOmitted] = []any{}
	}
	request.Resources[0].Metadata.ExpectedGeneration = &generation
	if secrets != nil {
		request.addSecrets(r.root, *secrets)
	}
	remedies := map[string]string{"conflict": "it has changed since the plan was made, so plan again"}
	if generation == 0 {
		remedies["conflict"] = fmt.Sprintf("import it with the id %q, or choose another name", name)
	}
	if secrets == nil && len(r.updatableSecrets()) > 0 {
		remedies[invalidRequest] = "correct the argument; to send the secrets again, change " + secretsVersion
	}
	change, err := r.cluster.apply(ctx, request)
	reportError(diagnostics, "apply "+r.label(name), r.translateError(err, remedies))
	if generation == 0 {
		// Terraform can create a schedule only after its credential.
		index := slices.Index(change.NoteCodes, "no-schedule")
		if len(change.NoteCodes) == 0 {
			// Fallback for a node of release 0.4.
			index = slices.IndexFunc(change.Notes, func(note string) bool { return strings.HasPrefix(note, "no schedule rotates") })
		}
		if index >= 0 {
			change.Notes = slices.Delete(change.Notes, index, index+1)
		}
	}
	if len(change.Notes) > 0 {
		detail := r.root.renameFields(strings.Join(change.Notes, "\n"))
		if r.name == "Target" && secrets != nil {
			detail += "\n\nIf you correct a secret, also change " + secretsVersion + ", or it is not sent."
		}
		diagnostics.AddWarning("Revolve's checks of "+r.label(name), detail)
	}
	return baseline{Declared: declared, Stored: change.After.flatten(), Generation: change.After.Metadata.Generation}
}

func (r *kindResource) remove(ctx context.Context, name string) error {
	switch r.name {
	case "Credential":
		return r.cluster.releaseCredential(ctx, name)
	case "Consumer":
		if err := r.cluster.waitUntilSwitched(ctx, name); err != nil {
			return err
		}
	}
	request := revolve.Request{Method: http.MethodDelete, Path: itemPath(r.collection, name), Idempotent: true}
	return r.cluster.waitForRotation(ctx, func() (bool, error) {
		err := r.cluster.call(ctx, manageScope, request, nil)
		if revolve.ErrorCode(err) != "in_use" || r.name != "Target" && r.name != "Identity" {
			return true, err
		}
		// A lease ends only some time after this run has revoked it or removed its template.
		isLeased, listErr := r.hasOpenLease(ctx, name)
		if listErr != nil {
			return true, errors.Join(err, listErr)
		}
		if isLeased {
			// Waiting is useless if a credential blocks the removal too.
			isBlocked, listErr := r.hasCredential(ctx, name)
			return isBlocked || listErr != nil, errors.Join(err, listErr)
		}
		// The last lease may have ended since the refusal.
		return true, r.cluster.call(ctx, manageScope, request, nil)
	})
}

// hasOpenLease reports whether the resource is the target or the identity of a lease that has not ended.
func (r *kindResource) hasOpenLease(ctx context.Context, name string) (bool, error) {
	type lease struct{ Target, Identity string }
	found, err := findItem(ctx, r.cluster, "/v1/leases", url.Values{"open": {"true"}}, func(open lease) bool {
		return r.name == "Target" && open.Target == name || r.name == "Identity" && open.Identity == name
	})
	return found != nil, err
}

// hasCredential reports whether the resource is the target or the identity of a credential.
func (r *kindResource) hasCredential(ctx context.Context, name string) (bool, error) {
	type credential struct {
		Spec struct{ Target, Identity string }
	}
	found, err := findItem(ctx, r.cluster, "/v1/credentials", url.Values{}, func(item credential) bool {
		return r.name == "Target" && item.Spec.Target == name || r.name == "Identity" && item.Spec.Identity == name
	})
	return found != nil, err
}

// isNotFound goes by the code, because a proxy's status 404 must not remove a resource from the state.
func (r *kindResource) isNotFound(err error) bool {
	return revolve.ErrorCode(err) == "unknown_"+r.noun
}

func nameOf(value tftypes.Value) string {
	return valueAs[string](membersOf(value)["name"])
}

// differs returns false if the resource has no such argument.
func differs(a, b tftypes.Value, argument string) bool {
	return !membersOf(a)[argument].Equal(membersOf(b)[argument])
}
