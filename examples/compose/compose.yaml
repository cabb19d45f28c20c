# A small system as Docker Compose runs it. docs/applications/compose.md imports this file.
services:
  web:
    image: nginx
    ports: ["8000:80"]
    volumes:
      - ./default.conf:/etc/nginx/conf.d/default.conf
  api:
    image: eclipse-temurin:25-jre
    command: java -jar /api.jar
    expose: [8080]
    environment:
      BRANCH: Emei
    volumes:
      - ./api.jar:/api.jar
  mysql:
    image: mysql:8.4
    environment:
      MYSQL_DATABASE: branch
      MYSQL_RANDOM_ROOT_PASSWORD: "yes"
    volumes:
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql
