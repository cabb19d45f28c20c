package standard

violations contains {"message": message, "path": input.path, "line": object.get(input, "line", null)} if {
	not input.is_idempotent
	some process in input.processes
	message := sprintf("%s would run its jobs in every instance of the process %s; to run them once, add `%s` to dujiang.yaml", [
		input.scheduler, process.name, process.singleton,
	])
}
