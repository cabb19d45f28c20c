package standard

violations contains {"message": sprintf("the latency threshold is %d ms", [input.spec.slo.threshold_ms]), "path": "spec.slo.threshold_ms"} if {
	input.spec.slo.threshold_ms > 1000
}
