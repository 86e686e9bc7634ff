include: sites/*.yaml
pools: { app: { backends: [] } }
--- # included from "sites/shop.yaml"
log: { level: warn }
pools: { app: { backends: [] } }
