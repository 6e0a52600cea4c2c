package adminpbconnect

import (
	"context"
	"errors"
	"net/http/httptest"
	"testing"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
)

type evictFunc = func(context.Context, *adminpb.EvictRequest) (*adminpb.EvictResponse, error)

func serveEvict(_ context.Context, r *adminpb.EvictRequest) (*adminpb.EvictResponse, error) {
	return &adminpb.EvictResponse{Node: r.Node}, nil
}

// refuseStolen decides by the message's type, as the checks of API tokens do.
var refuseStolen connect.UnaryInterceptorFunc = func(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		if r, ok := req.Any().(*adminpb.EvictRequest); ok && r.Stolen {
			return nil, connect.NewError(connect.CodePermissionDenied, errors.New("refused"))
		}
		return next(ctx, req)
	}
}

func checkEvict(t *testing.T, evict evictFunc) {
	t.Helper()
	for _, node := range []string{"oslo", ""} {
		res, err := evict(t.Context(), &adminpb.EvictRequest{Node: node})
		if err != nil || res == nil || res.Node != node {
			t.Errorf("node %q: got %v, %v", node, res, err)
		}
	}
	res, err := evict(t.Context(), &adminpb.EvictRequest{Stolen: true})
	if res != nil || connect.CodeOf(err) != connect.CodePermissionDenied {
		t.Errorf("the interceptor did not refuse the call: got %v, %v", res, err)
	}
}

// TestEnvelopeIsInvisible pairs each of our sides with connect's own, which version 0.1.0 uses.
func TestEnvelopeIsInvisible(t *testing.T) {
	options := connect.WithInterceptors(refuseStolen)
	ours := httptest.NewServer(newUnaryHandler(AdminEvictProcedure, serveEvict, options))
	defer ours.Close()
	theirs := httptest.NewServer(connect.NewUnaryHandlerSimple(AdminEvictProcedure, serveEvict, options))
	defer theirs.Close()

	for _, codec := range []connect.ClientOption{connect.WithClientOptions(), connect.WithProtoJSON()} {
		checkEvict(t, NewAdminClient(theirs.Client(), theirs.URL, codec).Evict)

		caller := connect.NewClient[adminpb.EvictRequest, adminpb.EvictResponse](ours.Client(), ours.URL+AdminEvictProcedure, codec)
		checkEvict(t, func(ctx context.Context, r *adminpb.EvictRequest) (*adminpb.EvictResponse, error) {
			res, err := caller.CallUnary(ctx, connect.NewRequest(r))
			if err != nil {
				return nil, err
			}
			return res.Msg, nil
		})
	}
}
