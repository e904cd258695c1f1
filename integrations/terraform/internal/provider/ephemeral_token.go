package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-framework/ephemeral"
	"github.com/hashicorp/terraform-plugin-framework/ephemeral/schema"
	"github.com/hashicorp/terraform-plugin-framework/path"
)

type ephemeralToken struct{ cluster *cluster }

func (e *ephemeralToken) Metadata(_ context.Context, _ ephemeral.MetadataRequest, resp *ephemeral.MetadataResponse) {
	resp.TypeName = "revolve_consumer_token"
}

func (e *ephemeralToken) Schema(_ context.Context, _ ephemeral.SchemaRequest, resp *ephemeral.SchemaResponse) {
	resp.Schema = schema.Schema{
		Description: "The secret of a `revolve_consumer_token`, during the apply that issues it",
		Attributes: map[string]schema.Attribute{
			"id": schema.StringAttribute{Required: true, Description: "The `id` of the managed resource"},
			"token": schema.StringAttribute{
				Computed: true, Sensitive: true, Description: "The token. It is null in later runs, because Revolve keeps only a hash",
			},
		},
	}
}

func (e *ephemeralToken) Open(ctx context.Context, req ephemeral.OpenRequest, resp *ephemeral.OpenResponse) {
	if token, ok := e.cluster.issuedTokens.Load(valueAs[string](membersOf(req.Config.Raw)["id"])); ok {
		resp.Diagnostics.Append(resp.Result.SetAttribute(ctx, path.Root("token"), token)...)
	}
}
