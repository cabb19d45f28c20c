package standard

violations contains {"message": "the release has passed no recovery drill"} if {
	count(input.recovery_drills) == 0
}
