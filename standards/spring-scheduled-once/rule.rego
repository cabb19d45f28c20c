package standard

violations contains {"message": "a @Scheduled method runs in every instance of every data center", "line": method.line} if {
	not input.is_singleton
	some method in input.methods
	not method.has_lock
}
