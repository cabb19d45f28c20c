stage: production
recovery_drills: []
