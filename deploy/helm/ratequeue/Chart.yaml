apiVersion: v2
name: ratequeue
description: One region of RateQueue, a replicated rate limiter with a queue
type: application
version: 0.9.0
appVersion: 0.9.0
