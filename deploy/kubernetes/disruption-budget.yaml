apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: pgraft }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: pgraft } }
