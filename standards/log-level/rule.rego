package standard

violations contains {"message": sprintf("%s is %s", [name, value]), "path": sprintf("spec.env.%s", [name])} if {
	some name, value in input.spec.env
	name in {"LOG_LEVEL", "LOGGING_LEVEL_ROOT", "RUST_LOG"}
	lower(value) in {"debug", "none", "off", "trace"}
}
