# Gives each pod a name, also before it is ready.
apiVersion: v1
kind: Service
metadata: { name: pgraft }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: pgraft }
  ports: [{ name: api, port: 8008 }]
---
# Every pod's router leads to the primary, so no label has to change at a failover.
apiVersion: v1
kind: Service
metadata: { name: pgraft-rw }
spec:
  selector: { app: pgraft }
  ports: [{ name: postgresql, port: 5432, targetPort: 7432 }]
---
apiVersion: v1
kind: Service
metadata: { name: pgraft-ro }
spec:
  selector: { app: pgraft }
  ports: [{ name: postgresql, port: 5432, targetPort: 7433 }]
