package adminpbconnect

// The compiler copies connect's generic client and handler for each pair of message types. With more
// than a hundred calls, those copies would be a sixth of the program. So all calls without a stream
// share one copy, whose message type is envelope. The bytes on the wire are the same.

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// envelope holds any message. Codecs reach the message through its method ProtoReflect.
type envelope struct{ proto.Message }

// prepareEnvelope puts an empty M into the envelope that connect is about to decode into.
func prepareEnvelope[M proto.Message](_ connect.Spec, into any) error {
	var model M
	into.(*envelope).Message = model.ProtoReflect().New().Interface()
	return nil
}

// callUnary calls a procedure without a stream.
func callUnary[Res proto.Message](ctx context.Context, c *client, procedure string, req proto.Message) (Res, error) {
	initializer := connect.WithResponseInitializer(prepareEnvelope[Res])
	caller := connect.NewClient[envelope, envelope](c.http, c.baseURL+procedure, c.options, initializer)
	res, err := caller.CallUnary(ctx, connect.NewRequest(&envelope{req}))
	if err != nil {
		var none Res
		return none, err
	}
	return res.Msg.Message.(Res), nil
}

// newUnaryHandler returns the handler of a procedure without a stream.
func newUnaryHandler[Req, Res proto.Message](
	procedure string, serve func(context.Context, Req) (Res, error), options connect.HandlerOption,
) *connect.Handler {
	serveEnvelope := func(ctx context.Context, req *envelope) (*envelope, error) {
		res, err := serve(ctx, req.Message.(Req))
		if err != nil {
			return nil, err
		}
		return &envelope{res}, nil
	}
	return connect.NewUnaryHandlerSimple(procedure, serveEnvelope,
		connect.WithRequestInitializer(prepareEnvelope[Req]),
		connect.WithInterceptors(connect.UnaryInterceptorFunc(openEnvelope)),
		options,
		connect.WithInterceptors(connect.UnaryInterceptorFunc(closeEnvelope)),
	)
}

// openedRequest is a request as the service's interceptors see it. They check permissions by the
// type of the message, so they must never get the envelope.
type openedRequest struct{ connect.AnyRequest }

// Any returns the message itself.
func (r openedRequest) Any() any { return r.AnyRequest.Any().(*envelope).Message }

func openEnvelope(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		return next(ctx, openedRequest{req})
	}
}

func closeEnvelope(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		return next(ctx, req.(openedRequest).AnyRequest)
	}
}
