package provider

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/ephemeral"
	"github.com/hashicorp/terraform-plugin-framework/ephemeral/schema"

	revolve "revolve.invalid/client"
)

type ephemeralLease struct{ cluster *cluster }

var (
	_ ephemeral.EphemeralResourceWithRenew = (*ephemeralLease)(nil)
	_ ephemeral.EphemeralResourceWithClose = (*ephemeralLease)(nil)
)

type leaseRequest struct {
	Target   string  `tfsdk:"target" json:"target"`
	Role     string  `tfsdk:"role" json:"role"`
	Identity *string `tfsdk:"identity" json:"identity,omitempty"`
	Task     *string `tfsdk:"task" json:"task"`
	TTL      *string `tfsdk:"ttl" json:"ttl,omitempty"`
}

// openLease is the private state of a lease.
type openLease struct {
	ID  string
	TTL *string
}

func (e *ephemeralLease) Metadata(_ context.Context, _ ephemeral.MetadataRequest, resp *ephemeral.MetadataResponse) {
	resp.TypeName = "revolve_lease"
}

func (e *ephemeralLease) Schema(_ context.Context, _ ephemeral.SchemaRequest, resp *ephemeral.SchemaResponse) {
	resp.Schema = loginSchema("A temporary login that is renewed during a plan or apply, and then revoked", map[string]schema.Attribute{
		"target":   schema.StringAttribute{Required: true, Description: "The target at which the login is created"},
		"role":     schema.StringAttribute{Required: true, Description: "The role that a lease template offers"},
		"identity": schema.StringAttribute{Optional: true, Description: "The identity that it belongs to; the caller's by default"},
		"task":     schema.StringAttribute{Optional: true, Description: "The task that it belongs to; a new one by default"},
		"ttl":      schema.StringAttribute{Optional: true, Description: "Lifetime without a renewal; the template's `max_ttl` by default"},
		"id":       schema.StringAttribute{Computed: true, Description: "The lease's id"},
	})
}

func (e *ephemeralLease) Open(ctx context.Context, req ephemeral.OpenRequest, resp *ephemeral.OpenResponse) {
	var model struct {
		leaseRequest
		loginModel
		ID *string `tfsdk:"id"`
	}
	if resp.Diagnostics.Append(req.Config.Get(ctx, &model)...); resp.Diagnostics.HasError() {
		return
	}
	body := model.leaseRequest
	if body.Task == nil {
		task := fmt.Sprintf("terraform-%.12s", strings.ToLower(rand.Text()))
		body.Task = &task
	}
	var lease struct {
		loginModel
		ID      string
		Expires time.Time
	}
	request := revolve.Request{Method: http.MethodPost, Path: "/v1/leases", Body: body, IdempotencyKey: rand.Text()}
	err := e.cluster.call(ctx, workloadScope, request, &lease)
	if reportError(&resp.Diagnostics, fmt.Sprintf("lease role %q at target %q", body.Role, body.Target), err) {
		return
	}
	e.cluster.openLeases.Store(lease.ID, nil)
	model.loginModel, model.ID = lease.loginModel, &lease.ID
	resp.RenewAt = halfwayTo(lease.Expires)
	resp.Diagnostics.Append(resp.Private.SetKey(ctx, privateKey, encodeJSON(openLease{lease.ID, body.TTL}))...)
	resp.Diagnostics.Append(resp.Result.Set(ctx, model)...)
}

func (e *ephemeralLease) Renew(ctx context.Context, req ephemeral.RenewRequest, resp *ephemeral.RenewResponse) {
	lease := readPrivate[openLease](ctx, req.Private, &resp.Diagnostics)
	var renewed struct{ Expires time.Time }
	err := e.cluster.call(ctx, workloadScope, idempotentPost(itemPath("leases", lease.ID)+"/renew", object{"ttl": lease.TTL}), &renewed)
	if !reportError(&resp.Diagnostics, "renew "+lease.ID, err) {
		resp.RenewAt = halfwayTo(renewed.Expires)
	}
}

func (e *ephemeralLease) Close(ctx context.Context, req ephemeral.CloseRequest, resp *ephemeral.CloseResponse) {
	lease := readPrivate[openLease](ctx, req.Private, &resp.Diagnostics)
	if lease.ID != "" {
		reportError(&resp.Diagnostics, "revoke "+lease.ID, e.cluster.revokeLease(lease.ID))
	}
}

// revokeLease takes no context, because an interrupted run must revoke its leases too.
func (c *cluster) revokeLease(id string) error {
	request := idempotentPost("/v1/leases/end", object{"id": id, "reason": "the Terraform run has ended"})
	err := c.call(context.Background(), workloadScope, request, nil)
	if err == nil {
		c.openLeases.Delete(id)
	}
	return err
}

func halfwayTo(expiry time.Time) time.Time {
	return time.Now().Add(max(time.Until(expiry)/2, time.Second))
}
