package provider

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	revolve "revolve.invalid/client"
)

// object is a JSON object.
type object = map[string]any

// tokenScope selects the token that an OIDC token is exchanged for.
type tokenScope string

const (
	manageScope   tokenScope = "revolve.manage"
	workloadScope tokenScope = ""
	destroyReason            = "destroyed with Terraform"
)

// cluster is the connection that all resources of one provider configuration share.
type cluster struct {
	// client is nil while the provider's configuration is unknown.
	client       *revolve.Client
	login        *oidcLogin
	rotationWait time.Duration
	// issuedTokens maps the name of each token that this process has issued to its secret.
	issuedTokens sync.Map
	// openLeases has the ids of the leases that this process still has to revoke.
	openLeases sync.Map
}

func (c *cluster) call(ctx context.Context, scope tokenScope, request revolve.Request, result any) error {
	if c.client == nil {
		return errors.New("the provider's configuration is not known yet: apply what it depends on first, with -target")
	}
	// A run reads a key ring as it is now, and does not follow its changes.
	request.Header = http.Header{"Revolve-Key-Rings": {"1"}}
	if c.login != nil {
		token, err := c.login.token(ctx, c.client, scope)
		if err != nil {
			return err
		}
		request.Header.Set("Authorization", "Bearer "+token)
	}
	return c.client.Call(ctx, request, result)
}

func (c *cluster) get(ctx context.Context, path string, result any) error {
	return c.call(ctx, manageScope, revolve.Request{Method: http.MethodGet, Path: path}, result)
}

// waitForRotation repeats attempt until it is done or `rotation_wait` has passed, and returns its last error.
func (c *cluster) waitForRotation(ctx context.Context, attempt func() (done bool, err error)) error {
	deadline := time.Now().Add(c.rotationWait)
	for delay := 100 * time.Millisecond; ; delay = min(2*delay, 5*time.Second) {
		if done, err := attempt(); done || time.Now().After(deadline) {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(delay):
		}
	}
}

// findItem returns the first matching item of a paginated list, or nil.
func findItem[T any](ctx context.Context, c *cluster, path string, query url.Values, matches func(T) bool) (*T, error) {
	query.Set("limit", "500")
	for {
		var page struct {
			Items []T
			Next  string
		}
		if err := c.call(ctx, manageScope, revolve.Request{Method: http.MethodGet, Path: path, Query: query}, &page); err != nil {
			return nil, err
		}
		for _, item := range page.Items {
			if matches(item) {
				return &item, nil
			}
		}
		if page.Next == "" {
			return nil, nil
		}
		query.Set("after", page.Next)
	}
}

func itemPath(collection, name string) string {
	return "/v1/" + collection + "/" + url.PathEscape(name)
}

func idempotentPost(path string, body any) revolve.Request {
	return revolve.Request{Method: http.MethodPost, Path: path, Body: body, Idempotent: true}
}

type oidcLogin struct {
	proof, proofFile, identity string

	mutex  sync.Mutex
	tokens map[tokenScope]cachedToken
}

type cachedToken struct {
	secret  string
	renewAt time.Time
}

func (l *oidcLogin) token(ctx context.Context, client *revolve.Client, scope tokenScope) (string, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if cached := l.tokens[scope]; time.Now().Before(cached.renewAt) {
		return cached.secret, nil
	}
	proof := l.proof
	if l.proofFile != "" {
		content, err := os.ReadFile(l.proofFile)
		if err != nil {
			return "", fmt.Errorf("failed to read proof_file: %w", err)
		}
		proof = strings.TrimPrefix(string(content), "\ufeff")
	}
	form := url.Values{
		"grant_type":         {"urn:ietf:params:oauth:grant-type:token-exchange"},
		"subject_token_type": {"urn:ietf:params:oauth:token-type:jwt"},
		"subject_token":      {strings.TrimSpace(proof)},
	}
	for name, value := range map[string]string{"scope": string(scope), "audience": l.identity} {
		if value != "" {
			form.Set(name, value)
		}
	}
	var response struct {
		AccessToken string `json:"access_token"`
		ExpiresIn   int64  `json:"expires_in"`
	}
	if err := client.Call(ctx, idempotentPost("/oauth/token", form), &response); err != nil {
		// Not wrapped: its code must not be taken for a statement about the resource.
		return "", fmt.Errorf("failed to sign in with the OIDC token: %v", err)
	}
	lifetime := time.Duration(response.ExpiresIn) * time.Second
	l.tokens[scope] = cachedToken{response.AccessToken, time.Now().Add(lifetime - requestTimeout)}
	return response.AccessToken, nil
}
