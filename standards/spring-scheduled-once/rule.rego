package standard

# A build host of the previous version does not supply `processes`, and leaves the verdict to the promotion.
repeating contains process if {
	not input.is_idempotent
	some process in object.get(input, "processes", [])
}

violations contains {"message": message, "line": method.line} if {
	some process in repeating
	some method in input.methods
	not method.has_lock
	message := sprintf("%s is @Scheduled without a lock, and would run in every instance of the process %s; to run it once, add `%s` to dujiang.yaml", [
		object.get(method, "name", "a method"), process.name, process.singleton,
	])
}

violations contains {"message": sprintf("cannot be searched for timers: %s", [cause]), "not_examined": true} if {
	count(repeating) > 0
	cause := object.get(input, "unreadable", "")
	cause != ""
}
