package standard

violations contains {"message": sprintf("OTEL_PROPAGATORS lacks %s", [name]), "path": "spec.env.OTEL_PROPAGATORS"} if {
	some name in ["tracecontext", "baggage"]
	not contains(object.get(input.spec.env, "OTEL_PROPAGATORS", name), name)
}
