geoip: { country: page.mmdb }
