# An absolute path that no host has yet, and a path of the system.
services:
  app:
    image: example/app
    volumes: [/mnt/library:/library, /etc/localtime:/etc/localtime:ro]
  indexer:
    image: example/indexer
    volumes: [/mnt/library:/library:ro]
