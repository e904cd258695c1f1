package provider

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	revolve "revolve.invalid/client"
)

const invalidRequest = "invalid_request"

// finalRefusals are the refusals that no change to another resource can resolve.
var finalRefusals = []string{"immutable", "invalid_timing", "too_long", "text_required", "review_date_required", "empty_subscription"}

func (r *kindResource) ValidateConfig(_ context.Context, req resource.ValidateConfigRequest, resp *resource.ValidateConfigResponse) {
	config := membersOf(req.Config.Raw)
	for _, argument := range r.updatableSecrets() {
		if secret := config[argument]; secret.IsKnown() && !secret.IsNull() && config[secretsVersion].IsNull() {
			resp.Diagnostics.AddError("Missing "+secretsVersion, fmt.Sprintf(
				"A change of %s cannot be detected. Set %s = 1, and increase it whenever the secret changes.", argument, secretsVersion))
		}
	}
}

func (r *kindResource) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	if req.Plan.Raw.IsNull() {
		r.warnOfRelease(req.State.Raw, &resp.Diagnostics)
		return
	}
	exists := !req.State.Raw.IsNull()
	isImported := exists && readPrivate[baseline](ctx, req.Private, &resp.Diagnostics).Declared == nil
	// The plan is the configuration: an omitted argument returns to its default instead of keeping its value.
	plan, state := membersOf(req.Config.Raw), membersOf(req.State.Raw)
	for argument, f := range r.root.fields {
		if f.isWriteOnly {
			plan[argument] = tftypes.NewValue(plan[argument].Type(), nil)
		}
	}
	isKnown := tftypes.NewValue(req.Plan.Raw.Type(), plan).IsFullyKnown() && r.cluster.client != nil
	for argument := range r.root.fields {
		// Whether the imported defaults stay is decided when the plan is repeated during the apply.
		if isImported && !isKnown && plan[argument].IsNull() && !state[argument].IsNull() {
			plan[argument] = tftypes.NewValue(plan[argument].Type(), tftypes.UnknownValue)
		}
	}
	plan["id"] = tftypes.NewValue(tftypes.String, tftypes.UnknownValue)
	if exists {
		plan["id"] = state["id"]
	}
	resp.Plan.Raw = tftypes.NewValue(req.Plan.Raw.Type(), plan)
	for _, argument := range []string{"name", r.replacedBy} {
		if exists && differs(resp.Plan.Raw, req.State.Raw, argument) {
			resp.RequiresReplace.Append(path.Root(argument))
			r.warnOfRelease(req.State.Raw, &resp.Diagnostics)
			return
		}
	}
	if !isKnown || resp.Plan.Raw.Equal(req.State.Raw) {
		return
	}
	if isUnchanged := r.compare(ctx, resp.Plan.Raw, exists, &resp.Diagnostics); isUnchanged && isImported {
		r.keepImportedValues(req.State.Raw, &resp.Plan.Raw)
	}
}

// compare lets the cluster validate the plan, and returns whether applying it would change nothing.
// It sends no secret, and needs only the permission to read.
func (r *kindResource) compare(ctx context.Context, plan tftypes.Value, exists bool, diagnostics *diag.Diagnostics) bool {
	request := r.newApplyRequest(plan)
	request.DryRun, request.CompareOnly = true, true
	var change resourceChange
	err := r.checkReferences(ctx, request.Resources[0].Spec)
	if err == nil {
		change, err = r.cluster.apply(ctx, request)
	}
	err = r.translateError(err, nil)
	label := r.label(nameOf(plan))
	switch code := revolve.ErrorCode(err); {
	case err == nil:
	case strings.HasPrefix(code, "unknown_"), code == "immutable" && !exists:
		// The same run may create what is missing, or destroy what this resource replaces.
	case slices.Contains(finalRefusals, code), (code == invalidRequest || code == "out_of_range") && !r.isContextual:
		reportError(diagnostics, "plan "+label, err)
	default:
		diagnostics.AddWarning("Cannot apply "+label+" as things stand",
			"The apply will fail, unless another change in this run resolves this: "+describeError(err))
	}
	return change.Action == "unchanged"
}

// checkReferences fails if a resource is missing without which the cluster cannot validate this one.
func (r *kindResource) checkReferences(ctx context.Context, spec object) error {
	for _, noun := range []string{"target", "credential"} {
		if name, ok := spec[noun].(string); ok {
			return r.cluster.get(ctx, itemPath(noun+"s", name), nil)
		}
	}
	return nil
}

// keepImportedValues removes the differences between an imported resource and an equivalent configuration.
func (r *kindResource) keepImportedValues(state tftypes.Value, plan *tftypes.Value) {
	members := membersOf(*plan)
	for argument, value := range membersOf(state) {
		// Terraform does not allow planning null for a configured argument.
		if r.root.fields[argument] != nil && !value.IsNull() {
			members[argument] = value
		}
	}
	// If something else causes an update, the state takes the form of the configuration.
	if tftypes.NewValue(state.Type(), members).Equal(state) {
		*plan = state
	}
}

func (r *kindResource) warnOfRelease(state tftypes.Value, diagnostics *diag.Diagnostics) {
	if r.name != "Credential" {
		return
	}
	diagnostics.AddWarning("Destroying a credential leaves its login working", fmt.Sprintf(
		"Revolve stops rotating %[1]q and forgets its value. If an application reads the value from Revolve when it starts, "+
			"save it first with `revolve secret get %[1]s`. To end the login, first run "+
			"`revolve revocation create credential %[1]s --reason-code cessation-of-operation --reason REASON`.", nameOf(state)))
}
