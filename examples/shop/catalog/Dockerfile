ARG SDK=mcr.microsoft.com/dotnet/sdk:8.0
ARG BASE=mcr.microsoft.com/dotnet/aspnet:8.0

FROM $SDK AS build
COPY src /src
RUN dotnet publish /src --output /app

FROM $BASE
COPY --from=build /app /app
USER nobody
CMD ["dotnet", "/app/Catalog.dll"]
