package standard

violations contains {"message": message, "path": input.path, "line": object.get(input, "line", null)} if {
	input.image == ""
	not input.is_idempotent
	some process in input.processes
	message := sprintf("%s would run its jobs in every instance of the process %s; to run them once, add `%s` to dujiang.yaml", [
		input.scheduler, process.name, process.singleton,
	])
}

missing contains "`idempotent_timers: true` if each timer may repeat or takes a lock" if not input.is_idempotent

missing contains "`snowflake_workers: 1024` if no generator of ids depends on the MAC address" if not input.has_safe_ids

violations contains {"message": message, "path": input.path} if {
	input.image != ""
	count(missing) > 0
	process := input.processes[0]
	message := sprintf("the image %s cannot be searched for code that is wrong in several instances; to run it once, add `%s` to dujiang.yaml; otherwise add %s", [
		input.image, process.singleton, concat("; ", sort(missing)),
	])
}
