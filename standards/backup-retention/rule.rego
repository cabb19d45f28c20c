package standard

violations contains {"message": "the repository keeps one full backup", "path": "spec.schedule.retention"} if {
	input.spec.schedule.retention < 2
}
