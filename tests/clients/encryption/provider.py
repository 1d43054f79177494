"""A key provider `kms` that wants the parameters `alpha`, at the gRPC address in its argument. It reverses bytes."""

import base64
import json
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc

# It has the same single field as the messages of the protocol.
from google.protobuf.wrappers_pb2 import BytesValue


def method(parameters, config, given, results, result):
    def answer(message, context):
        request = json.loads(message.value)[parameters]
        if request[config]["Parameters"]["kms"] != [base64.b64encode(b"alpha").decode()]:
            context.abort(grpc.StatusCode.NOT_FOUND, "no such key")
        value = base64.b64encode(base64.b64decode(request[given])[::-1]).decode()
        return BytesValue(value=json.dumps({results: {result: value}}).encode())

    return grpc.unary_unary_rpc_method_handler(answer, BytesValue.FromString, BytesValue.SerializeToString)


methods = {
    "WrapKey": method("keywrapparams", "ec", "optsdata", "keywrapresults", "annotation"),
    "UnWrapKey": method("keyunwrapparams", "dc", "annotation", "keyunwrapresults", "optsdata"),
}
service = grpc.method_handlers_generic_handler("keyprovider.KeyProviderService", methods)
server = grpc.server(ThreadPoolExecutor(2), [service])
for address in sys.argv[1:]:
    server.add_insecure_port(address)
server.start()
server.wait_for_termination()
