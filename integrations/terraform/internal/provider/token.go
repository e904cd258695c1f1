package provider

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/types"

	revolve "revolve.invalid/client"
)

// tokenResource is a managed resource because an ephemeral one would issue another token in every plan.
type tokenResource struct{ cluster *cluster }

type tokenModel struct {
	Consumer string       `tfsdk:"consumer"`
	File     *string      `tfsdk:"file"`
	ID       types.String `tfsdk:"id"`
	Serial   types.Int64  `tfsdk:"serial"`
}

func (r *tokenResource) Metadata(_ context.Context, _ resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = "revolve_consumer_token"
}

func (r *tokenResource) Schema(_ context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	replace := []planmodifier.String{stringplanmodifier.RequiresReplace()}
	resp.Schema = schema.Schema{
		Description: "A consumer's API token. Its secret is not in the state: get it from `file`, or from the ephemeral resource " +
			"of the same name. A revoked or expired token is issued again. It cannot be imported",
		Attributes: map[string]schema.Attribute{
			"consumer": schema.StringAttribute{Required: true, PlanModifiers: replace, Description: "The consumer that it acts for"},
			"file": schema.StringAttribute{
				Optional: true, PlanModifiers: replace, Description: "A file that receives the token when it is issued, with mode 0600",
			},
			"id": schema.StringAttribute{Computed: true, Description: "The token's name"},
			"serial": schema.Int64Attribute{
				Computed: true, Description: "When it was issued, in Unix seconds. Use it as the version of a write-only argument",
			},
		},
	}
}

func (r *tokenResource) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	var model tokenModel
	if resp.Diagnostics.Append(req.Plan.Get(ctx, &model)...); resp.Diagnostics.HasError() {
		return
	}
	// Revolve never reuses a token's name, which has at most 63 characters.
	name := fmt.Sprintf("%.54s-%.8s", model.Consumer, strings.ToLower(rand.Text()))
	body := object{"name": name, "principal": model.Consumer, "role": "consumer", "consumer": model.Consumer}
	var issued struct{ Token string }
	err := r.cluster.call(ctx, manageScope, revolve.Request{Method: http.MethodPost, Path: "/v1/tokens", Body: body}, &issued)
	if reportError(&resp.Diagnostics, fmt.Sprintf("issue token %q", name), err) {
		return
	}
	r.cluster.issuedTokens.Store(name, issued.Token)
	model.ID, model.Serial = types.StringValue(name), types.Int64Value(time.Now().Unix())
	resp.Diagnostics.Append(resp.State.Set(ctx, model)...)
	// A failure taints the resource, so the next apply revokes this token.
	if model.File != nil {
		reportError(&resp.Diagnostics, "write the token file", writePrivateFile(*model.File, issued.Token+"\n"))
	}
}

func (r *tokenResource) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	type token struct {
		Name             string
		Expires, Revoked *time.Time
	}
	name := valueAs[string](membersOf(req.State.Raw)["id"])
	found, err := findItem(ctx, r.cluster, "/v1/tokens", url.Values{}, func(t token) bool { return t.Name == name })
	if reportError(&resp.Diagnostics, fmt.Sprintf("read token %q", name), err) {
		return
	}
	if found == nil || found.Revoked != nil || (found.Expires != nil && found.Expires.Before(time.Now())) {
		resp.State.RemoveResource(ctx)
	}
}

// Update has nothing to do, because every argument forces a replacement.
func (r *tokenResource) Update(context.Context, resource.UpdateRequest, *resource.UpdateResponse) {}

func (r *tokenResource) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	name := valueAs[string](membersOf(req.State.Raw)["id"])
	err := r.cluster.call(ctx, manageScope, idempotentPost(itemPath("tokens", name)+"/revoke", object{"reason": destroyReason}), nil)
	if revolve.ErrorCode(err) != "unknown_token" {
		reportError(&resp.Diagnostics, fmt.Sprintf("revoke token %q", name), err)
	}
}

// writePrivateFile replaces a file atomically, so that it never has an earlier file's permissions.
func writePrivateFile(path, content string) error {
	file, err := os.CreateTemp(filepath.Dir(path), ".revolve-token-")
	if err != nil {
		return err
	}
	_, err = file.WriteString(content)
	if err = errors.Join(err, file.Sync(), file.Close()); err == nil {
		err = os.Rename(file.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(file.Name()))
	}
	return nil
}
