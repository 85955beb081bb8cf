# A named volume that a one-time step fills, and an anonymous one.
services:
  migrate:
    image: example/app
    volumes: [data:/data]
  app:
    image: example/app
    volumes: [data:/data, /cache]
    depends_on:
      migrate: { condition: service_completed_successfully }
volumes:
  data:
