# Writable project paths: missing, seeded, shared, and shared through a parent.
services:
  db:
    image: example/db
    volumes: [./state/db:/var/lib/db, ./seed:/seed, ./settings.json:/etc/settings.json]
  web:
    image: example/web
    volumes: [./uploads:/uploads]
  backup:
    image: example/backup
    volumes: [./state:/state:ro, ./uploads:/uploads]
