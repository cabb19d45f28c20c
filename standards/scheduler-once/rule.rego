package standard

violations contains {"message": message, "path": input.path, "line": object.get(input, "line", null)} if {
	not input.is_idempotent
	some process in input.processes
	message := concat("", [
		input.scheduler, " would run its jobs in every instance of the process ", process.name,
		"; to run them once, add `", process.singleton, "` to dujiang.yaml",
	])
}
